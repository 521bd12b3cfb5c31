package compress

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
)

// TestRank has a method sum matrices that need no more dimensions than it has.
func TestRank(t *testing.T) {
	const rank = 3
	for _, scale := range []float64{1e-8, 1, 1e8} {
		g := newGroup(t, methodsOf(t, 3, "powersgd:3"))
		parts := tensors(3, []int{60, 80}, []int{50, 9, 9}, []int{300, 40})
		r := rand.New(rand.NewPCG(1, 1))
		for range 2 { // the second time after a step in which nobody had anything
			want := newTotal(parts[0])
			for i := range parts[0] {
				rows := parts[0][i].Shape[0]
				cols := len(parts[0][i].To) / rows
				left := make([]float64, rows*rank)
				for j := range left {
					left[j] = r.NormFloat64()
				}
				for _, p := range parts {
					right := make([]float64, cols*rank)
					for j := range right {
						right[j] = scale * r.NormFloat64()
					}
					for j := range p[i].From {
						sum := 0.0
						for k := range rank {
							sum += left[j/cols*rank+k] * right[j%cols*rank+k]
						}
						p[i].From[j] = float32(sum)
					}
					want.add(i, p[i].From, 1)
				}
			}
			got := newTotal(parts[0])
			for i, x := range g.sum(Step{By: 1}, parts) {
				got.add(i, x.To, 1)
			}
			g.keep()
			if far := got.far(want); far > 1e-5 {
				t.Errorf("a sum in units of %v is %.2g off", scale, far)
			}
			g.sum(Step{By: 1}, tensors(3, parts[0][0].Shape, parts[0][1].Shape, parts[0][2].Shape))
			g.keep()
		}
	}
}

// TestWarmStart sums the same matrix again and again, each time from where the last sum ended.
func TestWarmStart(t *testing.T) {
	g := newGroup(t, methodsOf(t, 2, "powersgd:2"))
	parts := tensors(2, []int{60, 80})
	r := rand.New(rand.NewPCG(2, 2))
	want := newTotal(parts[0])
	for _, p := range parts {
		drawCubes(r, p[0].From)
		want.add(0, p[0].From, 1)
	}
	var far []float64
	for step := range uint64(20) {
		got := newTotal(parts[0])
		got.add(0, g.sum(Step{Number: step, By: 1}, parts)[0].To, 1)
		far = append(far, got.far(want))
		for _, m := range g.methods {
			m.Keep()
			m.Forget()
		}
	}
	if last := far[len(far)-1]; last > 0.97*far[0] {
		t.Errorf("%.3f is missing at first, and %.3f at last", far[0], last)
	}
}

// TestOrthogonalise holds the result to bits that every processor must have.
func TestOrthogonalise(t *testing.T) {
	const n, columns = 1000, 4
	x := make([]float32, n*columns)
	r := rand.New(rand.NewPCG(3, 3))
	for i := range x {
		x[i] = float32(r.IntN(2001)-1000) / 1000
	}
	copy(x[2*n:3*n], x[:n]) // in the space of the others
	orthogonalise(x, n)
	for a := range columns {
		for b := range columns {
			d := 0.0
			for i := range n {
				d += float64(x[a*n+i]) * float64(x[b*n+i])
			}
			want := 0.0
			if a == b && a != 2 {
				want = 1
			}
			if math.Abs(d-want) > 1e-6 {
				t.Errorf("columns %d and %d: %v, want %v", a, b, d, want)
			}
		}
	}
	if got, want := allreduce.Of(x).Hash(), uint64(0x308f1b031d04aef7); got != want {
		t.Errorf("bits with the hash %#x, want %#x", got, want)
	}
}
