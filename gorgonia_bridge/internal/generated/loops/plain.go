package loops

import (
	"iter"
	"math/rand"

	G "gorgonia.org/gorgonia"
)

// Plain returns the Ring with which a program is plain Gorgonia. It takes the numbers for its shuffles from a Ring
// without a launcher, and shows that Ring nothing but the number of its epochs.
func Plain(numbers Ring) Ring { return plain{numbers} }

type plain struct{ numbers Ring }

func (plain) BatchSize(n int) int        { return n }
func (plain) Solver(s G.Solver) G.Solver { return s }
func (plain) Epochs(n int) iter.Seq[int] { return upTo(n) }
func (p plain) Rand() *rand.Rand         { return p.numbers.Rand() }
func (plain) Current() bool              { return true }
func (plain) Keep(string, any)           {}
func (plain) Total(string, any)          {}
func (plain) Once(f func())              { f() }

func (plain) VM(params ...*G.Node) G.VMOpt {
	if len(params) == 0 {
		return func(G.VM) {}
	}
	return G.BindDualValues(params...)
}

func (p plain) Batches(n int) iter.Seq[int] {
	for range p.numbers.Batches(1) {
	}
	return upTo(n)
}

func (plain) Sum(n int, sums []float64, add func(int, []float64)) {
	for b := range n {
		add(b, sums)
	}
}
