package loops

import (
	"iter"
	"math"
	"math/rand"

	G "gorgonia.org/gorgonia"
)

// Plain returns the Ring with which a program is plain Gorgonia. It takes its random numbers from a Ring without a launcher,
// and shows that Ring nothing but the loops over the batches.
func Plain(numbers Ring) Ring { return &plain{numbers: numbers} }

type plain struct {
	numbers Ring
	loss    *G.Value
}

func (p *program) isPlain() bool {
	_, is := p.Ring.(*plain)
	return is
}

func (*plain) BatchSize(n int) int           { return n }
func (*plain) Epochs(n int) iter.Seq[int]    { return upTo(n) }
func (p *plain) Batches(n int) iter.Seq[int] { return p.numbers.Batches(n) }
func (p *plain) Rand() *rand.Rand            { return p.numbers.Rand() }
func (*plain) Current() bool                 { return true }
func (*plain) Keep(string, any)              {}
func (*plain) Total(string, any)             {}
func (*plain) Once(f func())                 { f() }
func (*plain) Save(write func() error)       { check(write()) }

func (*plain) VM(params ...*G.Node) G.VMOpt {
	if len(params) == 0 {
		return func(G.VM) {}
	}
	return G.BindDualValues(params...)
}

func (p *plain) Solver(s G.Solver, loss *G.Value) G.Solver {
	if loss != nil {
		p.loss = loss
	}
	return s
}

func (p *plain) Metric(string) float64 {
	if *p.loss == nil {
		return math.NaN()
	}
	return floatsOf(*p.loss)[0]
}

func (*plain) Sum(n int, sums []float64, add func(int, []float64)) {
	for b := range n {
		add(b, sums)
	}
}
