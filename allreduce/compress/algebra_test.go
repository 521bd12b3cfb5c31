package compress

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestVelocity compares momentum that peers have with that of a solver, for a method that sends
// all: without masks it is the same, with them there is none.
func TestVelocity(t *testing.T) {
	for name, by := range map[string]float64{"topk:1,momentum=0.9,mask=0": 0.9, "topk:1,momentum=0.9": 0} {
		g := newGroup(t, methodsOf(t, 3, name))
		parts := tensors(3, shapes...)
		speeds, got := newTotal(parts[0]), newTotal(parts[0])
		r := rand.New(rand.NewPCG(4, 4))
		for step := range uint64(20) {
			draw(r, parts)
			for i := range speeds {
				keeps := by
				if !memoryOf(g.methods[0]).compresses(parts[0][i]) {
					keeps = 0.9
				}
				for j := range speeds[i] {
					speeds[i][j] *= keeps
				}
				for _, p := range parts {
					speeds.add(i, p[i].From, 0.5)
				}
			}
			for i, x := range g.sum(Step{Number: 1000 + step, By: 0.5}, parts) {
				clear(got[i])
				got.add(i, x.To, 1)
			}
			g.keep()
			if far := got.far(speeds); far > 1e-5 {
				t.Fatalf("%s, step %d: %.2g off", name, step, far)
			}
		}
	}
}

// TestLateVelocity sends an element only now and then, and wants it to have gained as much as if
// it had been sent in every step.
func TestLateVelocity(t *testing.T) {
	g := newGroup(t, methodsOf(t, 2, "topk:0.0005,momentum=0.9,mask=0"))
	parts := tensors(2, []int{40, 50})
	speed, want, sent := 0.0, 0.0, 0.0
	for step := range uint64(40) {
		for _, p := range parts {
			p[0].From[7] = 0.5
			p[0].From[8] = 0
			if step%5 > 0 {
				p[0].From[8] = 1000 // is sent in its place
			}
		}
		speed = 0.9*speed + 1
		want += speed
		whole := step == 39
		sent += float64(g.sum(Step{Number: 1000 + step, By: 1, Whole: whole}, parts)[0].To[7])
		g.keep()
	}
	if math.Abs(sent-want) > 1e-4*want {
		t.Errorf("%v was sent of an element, want %v", sent, want)
	}
}

// TestClip holds the norm of what all peers learn.
func TestClip(t *testing.T) {
	g := newGroup(t, methodsOf(t, 4, "topk:1,clip=2"))
	parts := tensors(4, []int{40, 50})
	for rank, p := range parts {
		p[0].From[rank] = 4 * float32(1+rank) // a quarter of it counts, and 1 is allowed
	}
	sum := g.sum(Step{Number: 1000, By: 0.25}, parts)[0].To[:4]
	for rank, v := range sum {
		if math.Abs(float64(v)-1) > 1e-6 {
			t.Errorf("rank %d has given %v, want 1", rank, v)
		}
	}
}

func TestClipLeavesSmallGradients(t *testing.T) {
	for _, peers := range []int{1, 4, 8} {
		parts := tensors(peers, []int{40, 50})
		for _, p := range parts {
			p[0].From[0] = 1
		}
		g := newGroup(t, methodsOf(t, peers, "topk:1,clip=2"))
		if mean := g.sum(Step{Number: 1000, By: 1 / float64(peers)}, parts)[0].To[0]; mean != 1 {
			t.Errorf("%d peers with a gradient of norm 1: the mean has %v", peers, mean)
		}
	}
}

// TestChoose compares what is chosen with what sorting says.
func TestChoose(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 5))
	for range 300 {
		x := make([]float32, 1+r.IntN(1<<r.IntN(17)))
		few := 1 + r.IntN(1<<r.IntN(17))
		for i := range x {
			if r.IntN(3) > 0 {
				x[i] = float32(r.IntN(few) - few/2)
			}
		}
		n := 1 + r.IntN(len(x))
		order := make([]uint32, len(x))
		for i := range order {
			order[i] = uint32(i)
		}
		slices.SortStableFunc(order, func(a, b uint32) int { return int(magnitude(x[b])) - int(magnitude(x[a])) })
		want := slices.DeleteFunc(order[:n], func(i uint32) bool { return x[i] == 0 })
		slices.Sort(want)
		k := new(topK)
		k.choose(x, n, r)
		if !slices.Equal(k.chosen, want) {
			t.Fatalf("%d of %d: %d chosen, want %d", n, len(x), len(k.chosen), len(want))
		}
		rest, sum := slices.Clone(x), make([]float32, len(x))
		left, err := addChosen(sum, append(appendChosen(nil, rest, k.chosen), "next"...))
		if err != nil || string(left) != "next" {
			t.Fatalf("%q follows, %v", left, err)
		}
		for i := range x {
			if sum[i]+rest[i] != x[i] || sum[i] != 0 && rest[i] != 0 {
				t.Fatalf("element %d was %v: %v sent, %v left", i, x[i], sum[i], rest[i])
			}
		}
	}
}

// TestGapBits holds the code to the bits of its comment.
func TestGapBits(t *testing.T) {
	r := rand.New(rand.NewPCG(6, 6))
	for share, most := range map[float64]float64{0.001: 11.6, 0.01: 8.2, 0.0625: 5.6, 0.25: 3.6, 1: 1.1} {
		const n = 1 << 20
		var chosen []uint32
		for i := range uint32(n) {
			if r.Float64() < share {
				chosen = append(chosen, i)
			}
		}
		if each := float64(8*len(appendGaps(nil, chosen, n))) / float64(len(chosen)); each > most {
			t.Errorf("%.2f bits for each gap at a share of %v, want at most %v", each, share, most)
		}
	}
}

// FuzzChosen gives the decoder bytes that nobody may have encoded.
func FuzzChosen(f *testing.F) {
	x := []float32{1, 0, 0, 2, 0, 3, 0, 0}
	f.Add(uint16(8), appendChosen(nil, slices.Clone(x), []uint32{0, 3, 5}))
	f.Add(uint16(60000), []byte{1, 0, 0, 0, 0, 31, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff})
	f.Add(uint16(8), []byte{0x80})
	f.Add(uint16(8), []byte{0})
	f.Fuzz(func(t *testing.T, n uint16, b []byte) {
		rest, err := addChosen(make([]float32, n), slices.Clone(b))
		if err == nil && len(rest) >= len(b) {
			t.Errorf("%d bytes left of %d", len(rest), len(b))
		}
	})
}

// TestBytes compares what one of two peers sends with half of what an all-reduce of the gradients
// does: what it must send of its own.
func TestBytes(t *testing.T) {
	for name, least := range map[string]float64{"topk:0.001": 270, "powersgd:4": 80, "powersgd:2": 140, "onebit": 24, "int4": 7} {
		parts := tensors(2, []int{784, 1024}, []int{1024}, []int{1024, 1024}, []int{1024}, []int{1024, 10}, []int{10})
		g := newGroup(t, methodsOf(t, 2, name))
		draw(rand.New(rand.NewPCG(7, 7)), parts)
		before := g.comms[0].Stats().SentBodies
		g.sum(Step{Number: 1000, By: 0.5}, parts)
		sent, all := g.comms[0].Stats().SentBodies-before, 0
		for _, p := range parts[0] {
			all += 4 * len(p.To)
		}
		ratio := float64(all) / float64(sent)
		t.Logf("%s: %d bytes of %d, one in %.0f", name, sent, all, ratio)
		if ratio < least {
			t.Errorf("%s sends one byte in %.0f, want in %v", name, ratio, least)
		}
	}
}
