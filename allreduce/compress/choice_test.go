package compress

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// A method may still sum in the background, on a ring that has broken, when a step begins on the
// next one: until that has summed nothing touches what was left out.
func TestNewRingWhileAMethodSums(t *testing.T) {
	var choices []*Choice
	var methods []Method
	for range 2 {
		ch, err := NewChoice(Auto, nil)
		if err != nil {
			t.Fatal(err)
		}
		choices, methods = append(choices, ch), append(methods, ch.routes[ch.most].method)
	}
	g, parts := newGroup(t, methods), tensors(2, shapes...)
	draw(rand.New(rand.NewPCG(5, 5)), parts)
	g.sum(Step{By: 1}, parts)
	g.keep()
	memory := &memoryOf(methods[0]).residuals[0]
	left := slices.Clone(memory.left)

	h := newGroup(t, methods)
	done := make(chan error)
	go func() { done <- methods[0].Sum(t.Context(), g.comms[0], Step{Number: 1, By: 1}, parts[0]) }()
	choices[0].On(h.comms[0])
	g.comms[0].Close()
	if err := <-done; err == nil {
		t.Error("one peer has summed alone")
	}
	if !same(memory.left, left) {
		t.Error("what was left out has changed in the middle of a sum")
	}
	h.each(func(rank int) error {
		choices[rank].On(h.comms[rank])
		return choices[rank].Summed(t.Context(), 0)
	})
	if slices.ContainsFunc(memory.left, func(v float32) bool { return v != 0 }) {
		t.Error("what was left out on a ring before stays")
	}
}

func TestExact(t *testing.T) {
	for name, want := range map[string]bool{"raw": true, "zstd": true, "half": false, "topk:0.01": false, Auto: false} {
		if ch, err := NewChoice(name, nil); err != nil || ch.Exact() != want {
			t.Errorf("%s: exact is %t (%v), want %t", name, !want, err, want)
		}
	}
}

// TestTrial plays trials on links of many kinds, with steps that vary by a few percent.
func TestTrial(t *testing.T) {
	const last = 3
	bytes := []float64{1, 0.5, 0.254, 0.14} // by each route
	r := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		compute, raw := 0.001+r.Float64(), r.Float64()*r.Float64()*4
		work := 0.1 * r.Float64() * compute // of a codec, not hidden
		latency := 0.1 * r.Float64()
		step := func(route int) (took, waited float64) {
			waited = latency + max(0, raw*bytes[route]-compute/2)
			if route > 0 {
				waited += work
			}
			return compute + waited, waited
		}
		most := r.IntN(last + 1)
		var tr codecTrial
		tr.begin(last + 1)
		steps, settledAt := 0, 0
		for ; steps < 200 && settledAt == 0; steps++ {
			took, waited := step(tr.route())
			noise := 1 + 0.01*r.Float64()
			if r.IntN(10) == 0 {
				noise = 3 // somebody was late
			}
			if tr.add(tr.route(), seconds(took*noise), seconds(waited*noise)) && tr.judge(tr.times(), most) {
				settledAt = steps + 1
			}
		}
		got, _ := step(tr.route())
		best, _ := step(0)
		for route := range most + 1 {
			if took, _ := step(route); route < last || took < 0.75*best {
				best = min(best, took)
			}
		}
		if settledAt == 0 || tr.route() > most || got > 1.1*best {
			t.Errorf("compute %.3f, raw %.3f, latency %.3f, work %.3f, up to route %d: after %d steps by route %d in %.3f, the best takes %.3f",
				compute, raw, latency, work, most, settledAt, tr.route(), got, best)
		}
	}
}

// TestTrialOnSlowLinks: where peers wait for little but gradients, the trial costs them no more time than
// seven steps that travel as they are.
func TestTrialOnSlowLinks(t *testing.T) {
	var tr codecTrial
	tr.begin(4)
	spent, settled := 0.0, false
	for !settled {
		waited := []float64{1, 0.5, 0.254, 0.14}[tr.route()]
		spent += 0.01 + waited
		settled = tr.add(tr.route(), seconds(0.01+waited), seconds(waited)) && tr.judge(tr.times(), 3)
	}
	if spent > 7 || tr.route() != 3 {
		t.Errorf("after the time of %.1f steps by route %d, want 7 at most and 3", spent, tr.route())
	}
}

// TestTrialAgain lets links become slow after a while.
func TestTrialAgain(t *testing.T) {
	var tr codecTrial
	tr.begin(4)
	run := func(steps int, step func(route int) time.Duration) (tried int) {
		for range steps {
			took := step(tr.route())
			if tr.running() {
				tried++
			}
			if tr.add(tr.route(), took, took/4) {
				tr.judge(tr.times(), 3)
			}
		}
		return tried
	}
	fast := func(route int) time.Duration { return time.Second + time.Duration(route)*100*time.Millisecond }
	slow := func(route int) time.Duration { return 4*time.Second - time.Duration(route)*time.Second }
	if tried := run(500, fast); tr.route() != 0 || tried > 40 {
		t.Errorf("on fast links by route %d, after %d steps of trial", tr.route(), tried)
	}
	if tried := run(500, slow); tr.route() != 3 || tried > 40 {
		t.Errorf("on slow links by route %d, after %d steps of trial", tr.route(), tried)
	}
}
