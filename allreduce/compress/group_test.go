package compress

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A group is some peers in this process, each with a method.
type group struct {
	testing.TB
	net     *ringtest.Net
	comms   []*allreduce.Comm
	methods []Method
}

func methodsOf(t testing.TB, n int, name string) (all []Method) {
	t.Helper()
	for range n {
		m, err := ByName(name)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, m)
	}
	return all
}

// newGroup opens a ring for peers with these methods.
func newGroup(t testing.TB, methods []Method) *group {
	t.Helper()
	g := &group{TB: t, methods: methods, comms: make([]*allreduce.Comm, len(methods))}
	g.net = ringtest.NewNet(ringtest.Options{})
	var peers []string
	for i := range methods {
		peers = append(peers, fmt.Sprintf("p%d", i))
	}
	g.each(func(rank int) error {
		r, err := ring.Open(t.Context(), ring.Config{Self: peers[rank], Peers: peers, Epoch: 1, Transport: g.net.Transport(peers[rank])})
		if err == nil {
			g.comms[rank] = allreduce.New(r, allreduce.Config{})
		}
		return err
	})
	t.Cleanup(g.close)
	return g
}

func (g *group) close() { g.each(func(rank int) error { g.comms[rank].Close(); return nil }) }

// each runs f for all ranks at the same time.
func (g *group) each(f func(rank int) error) {
	g.Helper()
	var wg sync.WaitGroup
	errs := make([]error, len(g.methods))
	for rank := range g.methods {
		wg.Go(func() { errs[rank] = f(rank) })
	}
	wg.Wait()
	for rank, err := range errs {
		if err != nil {
			g.Fatalf("rank %d: %v", rank, err)
		}
	}
}

// sum lets all peers sum what they have, and returns the sums of rank 0 after a check that the
// others have the same bits.
func (g *group) sum(s Step, parts [][]Tensor) []Tensor {
	g.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	g.each(func(rank int) error { return g.methods[rank].Sum(ctx, g.comms[rank], s, parts[rank]) })
	for rank, p := range parts {
		for i, t := range p {
			for j := range t.To {
				if a, b := math.Float32bits(t.To[j]), math.Float32bits(parts[0][i].To[j]); a != b {
					g.Fatalf("%s, step %d: element %d of %s is %x on rank %d and %x on rank 0", g.methods[0].Name(), s.Number, j, t.Name, a, rank, b)
				}
			}
		}
	}
	return parts[0]
}

func (g *group) keep() {
	for _, m := range g.methods {
		m.Keep()
	}
}

// shapes are those of the tensors in most tests.
var shapes = [][]int{{60, 80}, {80}, {3, 5}, {30, 5, 20}, {1, 3000}, {1000, 7}, {0}}

// tensors returns new tensors for each of n peers.
func tensors(n int, shapes ...[]int) (all [][]Tensor) {
	for range n {
		var mine []Tensor
		for i, s := range shapes {
			size := 1
			for _, d := range s {
				size *= d
			}
			mine = append(mine, Tensor{Name: fmt.Sprint("t", i), Shape: s, To: make([]float32, size), From: make([]float32, size)})
		}
		all = append(all, mine)
	}
	return all
}

// draw gives all peers other numbers.
func draw(r *rand.Rand, parts [][]Tensor) {
	table := cubes()
	for _, p := range parts {
		for _, t := range p {
			for at := 0; at < len(t.From); {
				at += copy(t.From[at:], table[r.IntN(len(table)/2):])
			}
		}
	}
}

// cubes are drawn once: that takes longer than to sum them.
var cubes = sync.OnceValue(func() []float32 {
	table := make([]float32, 1<<19)
	drawCubes(rand.New(rand.NewPCG(1, 1)), table)
	return table
})

// drawCubes fills x with the cubes of normally distributed numbers.
func drawCubes(r *rand.Rand, x []float32) {
	for i := range x {
		v := r.NormFloat64()
		x[i] = float32(v * v * v)
	}
}

// A total is the sum of many steps, of each element.
type total [][]float64

func newTotal(like []Tensor) (t total) {
	for _, x := range like {
		t = append(t, make([]float64, len(x.To)))
	}
	return t
}

func (t total) add(i int, x []float32, by float64) {
	for j, v := range x {
		t[i][j] += by * float64(v)
	}
}

// far returns how far two totals are from each other, as a share of the second.
func (t total) far(from total) float64 {
	d, n := 0.0, 0.0
	for i := range t {
		for j, v := range t[i] {
			d += (v - from[i][j]) * (v - from[i][j])
			n += from[i][j] * from[i][j]
		}
	}
	return math.Sqrt(d / n)
}
