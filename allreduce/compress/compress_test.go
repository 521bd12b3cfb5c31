package compress

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestConservation holds what was sent, and what is left, to be what peers had: through steps that
// were interrupted, in which some peers had a sum already, and with fewer and more peers.
func TestConservation(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, name := range Names() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := rand.New(rand.NewPCG(1, 1))
			methods := methodsOf(t, 8, name)
			had, sent := newTotal(tensors(1, shapes...)[0]), newTotal(tensors(1, shapes...)[0])
			step := uint64(1000)
			for _, n := range []int{3, 8, 1, 4, 2, 8} {
				g := newGroup(t, methods[:n])
				parts := tensors(n, shapes...)
				for range 5 {
					draw(r, parts)
					before := copyOf(parts)
					if step%3 == 0 {
						g.interrupt(step, parts)
						g = newGroup(t, methods[:n])
					}
					sum := g.sum(Step{Number: step, By: 0.25}, parts)
					g.keep()
					for i := range sum {
						sent.add(i, sum[i].To, 1)
						for rank := range parts {
							had.add(i, before[rank][i].From, 0.25)
							if !same(parts[rank][i].From, before[rank][i].From) {
								t.Fatalf("step %d: Sum has written to From", step)
							}
						}
					}
					step++
				}
			}
			all := newTotal(tensors(1, shapes...)[0])
			for i := range all {
				copy(all[i], sent[i])
				for _, m := range methods {
					if left := memoryOf(m).residuals[i].left; left != nil {
						all.add(i, left, 1)
					}
				}
			}
			if far := all.far(had); far > 1e-4 {
				t.Errorf("%.2g of what peers had is neither sent nor left", far)
			}
			if all.far(sent) == 0 {
				t.Error("nothing was left out")
			}

			g := newGroup(t, methods)
			parts := tensors(8, shapes...)
			for i, x := range g.sum(Step{Number: step, By: 1, Whole: true}, parts) {
				sent.add(i, x.To, 1)
			}
			g.keep()
			if far := sent.far(had); far > 1e-4 {
				t.Errorf("after a whole step %.2g of what peers had was not sent", far)
			}
			for i, x := range g.sum(Step{Number: step + 1, By: 1}, tensors(8, shapes...)) {
				for _, v := range x.To {
					if v != 0 {
						t.Fatalf("after a whole step %v was left of tensor %d", v, i)
					}
				}
			}
		})
	}
}

// interrupt lets all peers but the last sum, which leaves.
func (g *group) interrupt(step uint64, parts [][]Tensor) {
	last := len(g.methods) - 1
	if last == 0 {
		return
	}
	g.each(func(rank int) error {
		if rank == last {
			return g.comms[rank].Close()
		}
		err := g.methods[rank].Sum(context.Background(), g.comms[rank], Step{Number: step, By: 0.25}, parts[rank])
		if !errors.Is(err, ring.ErrBroken) {
			g.Errorf("rank %d of a broken ring: %v", rank, err)
		}
		return nil
	})
}

// TestMissed breaks the ring as soon as one peer has a sum, and lets those that have none miss it.
// What all had is in the sums, or left.
func TestMissed(t *testing.T) {
	for _, name := range Names() {
		t.Run(name, func(t *testing.T) {
			const n = 4
			r := rand.New(rand.NewPCG(4, 4))
			methods := methodsOf(t, n, name)
			had, sent := newTotal(tensors(1, shapes...)[0]), newTotal(tensors(1, shapes...)[0])
			missed := 0
			for step := uint64(1000); missed < 20 && step < 1500; step++ {
				g, parts := newGroup(t, methods), tensors(n, shapes...)
				draw(r, parts)
				errs := make([]error, n)
				g.each(func(rank int) error {
					errs[rank] = methods[rank].Sum(t.Context(), g.comms[rank], Step{Number: step, By: 0.25}, parts[rank])
					g.net.Kill(fmt.Sprintf("p%d", rank))
					return nil
				})
				g.close()
				first := slices.Index(errs, nil)
				for rank, err := range errs {
					if err == nil {
						methods[rank].Keep()
					} else if errors.Is(err, ring.ErrBroken) {
						methods[rank].Missed()
						missed++
					} else {
						t.Fatal(err)
					}
					for i, x := range parts[rank] {
						had.add(i, x.From, 0.25)
					}
				}
				for i, x := range parts[first] {
					sent.add(i, x.To, 1)
				}
			}
			t.Logf("%d sums were missed", missed)
			for i := range sent {
				for _, m := range methods {
					if left := memoryOf(m).residuals[i].left; left != nil {
						sent.add(i, left, 1)
					}
				}
			}
			if far := sent.far(had); far > 1e-4 {
				t.Errorf("%.2g of what peers had is neither sent nor left", far)
			}
		})
	}
}

func copyOf(parts [][]Tensor) (c [][]Tensor) {
	for _, p := range parts {
		mine := append([]Tensor(nil), p...)
		for i := range mine {
			mine[i].From = append([]float32(nil), p[i].From...)
		}
		c = append(c, mine)
	}
	return c
}

func same(a, b []float32) bool {
	for i := range a {
		if math.Float32bits(a[i]) != math.Float32bits(b[i]) {
			return false
		}
	}
	return len(a) == len(b)
}

func memoryOf(m Method) *feedback {
	if m, ok := m.(*momentum); ok {
		return &m.feedback
	}
	return m.(*feedback)
}

// TestNotFinite wants all peers to see what is no number, and the next step to be as if that one
// had not been.
func TestNotFinite(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, name := range append(Names(), "topk:0.01,momentum=0.9") {
		for _, bad := range []float32{float32(math.NaN()), float32(math.Inf(1)), float32(math.Inf(-1)), math.MaxFloat32} {
			t.Run(name, func(t *testing.T) {
				const n = 3
				r := rand.New(rand.NewPCG(2, 2))
				g, twin := newGroup(t, methodsOf(t, n, name)), newGroup(t, methodsOf(t, n, name))
				parts := tensors(n, shapes...)
				for step := range uint64(5) {
					draw(r, parts)
					if step == 2 {
						for rank := range parts { // one alone would be a number
							if rank == 1 || bad == math.MaxFloat32 {
								parts[rank][0].From[17] = bad
							}
						}
						if finite(g.sum(Step{Number: step, By: 1}, parts)) {
							t.Errorf("%v was summed to numbers", bad)
						}
						g.keep()
						for _, m := range twin.methods {
							memoryOf(m).reset() // as all peers do then
						}
						continue
					}
					other := copyOf(parts)
					for rank := range other {
						for i := range other[rank] {
							other[rank][i].To = make([]float32, len(other[rank][i].To))
						}
					}
					got, want := g.sum(Step{Number: step, By: 1}, parts), twin.sum(Step{Number: step, By: 1}, other)
					for i := range got {
						if !same(got[i].To, want[i].To) {
							t.Fatalf("step %d after %v: another sum of tensor %d", step, bad, i)
						}
					}
					g.keep()
					twin.keep()
				}
			})
		}
	}
}

// TestSizes holds all peers to equal bits, at all sizes of a group, in place too.
func TestSizes(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, name := range append(Names(), "topk:0.01,momentum=0.9,warmup=4") {
		for _, n := range []int{1, 2, 3, 4, 8} {
			g := newGroup(t, methodsOf(t, n, name))
			parts := tensors(n, shapes...)
			r := rand.New(rand.NewPCG(3, uint64(n)))
			for step := range uint64(6) {
				draw(r, parts)
				if step > 3 {
					for _, p := range parts {
						for i := range p {
							p[i].To = p[i].From
						}
					}
				}
				g.sum(Step{Number: step, By: 1 / float64(n)}, parts)
				g.keep()
			}
		}
	}
}

func TestNames(t *testing.T) {
	for _, name := range Names() {
		m, err := ByName(name)
		if err != nil || m.Name() != name {
			t.Errorf("%s: %v", name, err)
		}
	}
	for name, want := range map[string]string{
		"topk": "topk:0.001", "topk:0.010,momentum=0.90,mask=1": "topk:0.01,momentum=0.9",
		"topk:share=0.01": "topk:0.01", "topk:warmup=5": "topk:0.001,warmup=5",
	} {
		if m, err := ByName(name); err != nil || m.Name() != want {
			t.Errorf("%s: %v, want %s", name, err, want)
		}
	}
	for name, want := range map[string]string{
		"":                 "there are topk:0.001",
		"topp:0.1":         "there are topk:0.001",
		"topk:2":           "share is \"2\", expected a number from",
		"topk:0.1,share=1": "share is given twice, as 0.1 and 1",
		"topk:0.1,":        "an extra comma",
		"topk:nan":         "share is \"nan\", expected a number from",
		"topk:x":           "share is \"x\", expected a number from",
		"topk:0.1,0.2":     "no parameter \"0.2\"; the parameters are share, warmup",
		"topk:0.1,speed=1": "no parameter \"speed=1\"; the parameters are share, warmup",
		"topk:warmup=1.5":  "warmup is 1.5, expected a whole number",
	} {
		if m, err := ByName(name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, %v; want %q", name, m, err, want)
		}
	}
}

// TestOtherTensors wants an error where a step has other tensors than the last one.
func TestOtherTensors(t *testing.T) {
	g := newGroup(t, methodsOf(t, 1, "topk"))
	g.sum(Step{By: 1}, tensors(1, shapes...))
	for _, other := range [][][]int{shapes[1:], {{60, 81}, {80}, {3, 5}, {30, 5, 20}, {1, 3000}, {1000, 7}, {0}}} {
		if err := g.methods[0].Sum(t.Context(), g.comms[0], Step{By: 1}, tensors(1, other...)[0]); err == nil {
			t.Errorf("%v after %v", other, shapes)
		}
	}
}
