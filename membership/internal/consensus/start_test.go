package consensus

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestBegins lets groups come together: each peer loads as long as it likes, and any may die at
// any moment, most often the founder. Those who live must all train in the end, and together if
// they came soon after each other.
func TestBegins(t *testing.T) {
	began, inherited := 0, 0
	seeds.Each(t, 300, func(t *testing.T, seed uint64) {
		w := newWorld(rand.New(rand.NewPCG(seed, 3)))
		w.fail = func(format string, args ...any) {
			t.Fatalf("seed %d, tick %d: "+format, append([]any{seed, w.now}, args...)...)
		}
		w.saw = func(format string, args ...any) {
			if seeds.Told() {
				t.Logf("%5d "+format, append([]any{w.now}, args...)...)
			}
		}
		r := w.rng
		w.net = conditions{delay: r.IntN(3), loss: []float64{0, 0, 0.1}[r.IntN(3)]}
		size := 2 + r.IntN(5)
		comes, dies := make([]int, size), make([]int, size)
		for i := range size {
			comes[i] = r.IntN(1+r.IntN(600)) / 20 * 20 // some at the same moment
			if i == 0 && r.IntN(4) > 0 || r.IntN(6) == 0 {
				dies[i] = comes[i] + 1 + r.IntN(700)
			}
		}
		if comes[0] = 0; r.IntN(2) == 0 { // just when somebody has come
			dies[0] = comes[1+r.IntN(size-1)] + 1 + r.IntN(10)
		}
		names := []string{"p0", "p1", "p2", "p3", "p4", "p5"}
		for range 3000 {
			for i := range size {
				switch p := w.peers[names[i]]; {
				case p == nil && comes[i] <= w.now:
					p = w.add(peerOf(names[i]), i == 0, size)
					p.a.joining.held = r.IntN(2) == 0 // it is ready some time later
					w.flush(p)
				case p != nil && p.a.joining.held && r.IntN(100) == 0:
					p.a.Enter()
				case p != nil && !p.dead && dies[i] > 0 && dies[i] <= w.now:
					w.saw("%s dies", p.name)
					w.kill(p)
				}
			}
			w.step()
			if p := w.peers[names[0]]; slices.Max(dies) == 0 && p.a.BeginsAlone() {
				w.fail("the founder begins alone in %v", show(p.a.view))
			}
			if w.now%50 == 0 && w.now > max(slices.Max(comes), slices.Max(dies)) && w.agreed() {
				if in, _ := w.members(); len(in) > 0 {
					break // nothing else will happen
				}
			}
		}
		in, newest := w.members()
		for _, p := range w.awake() {
			if len(in) == 0 && p.a.joining.hasSuccessor() {
				w.fail("%s still waits for others to begin", p.name)
			}
		}
		if len(in) == 0 { // the founder died before anybody had spoken to it
			return
		}
		if problem := w.settled(nil); problem != "" {
			w.fail("after the calm: %s", problem)
		}
		began++
		if newest.Group != names[0] {
			inherited++
		}
		if slices.Max(dies) == 0 && len(newest.Peers) != size {
			w.fail("%v, but nobody has died of %d", show(newest), size)
		}
	})
	t.Logf("%d groups have begun, %d of them without their founder", began, inherited)
	if !seeds.Told() && (began == 0 || inherited == 0) {
		t.Errorf("%d groups have begun, %d of them without their founder", began, inherited)
	}
}
