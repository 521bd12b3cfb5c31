package bound

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// A group takes steps in which each peer has only a norm.
type group struct {
	histories []History
	guests    []bool
	shares    []float64
	step      int // of the run
	verdict   Verdict
	by        []float64 // the factors that counted in the last step

	bounded, redone int // steps
}

func newGroup(peers int) *group {
	return &group{histories: make([]History, peers), guests: make([]bool, peers), shares: slices.Repeat([]float64{1}, peers), by: make([]float64, peers)}
}

func (g *group) take(norm func(rank int) float64) {
	var sum []float32
	for i, h := range g.histories {
		s, by := h.Report(Contribution{Norm: norm(i), Share: g.shares[i], Guest: g.guests[i], First: g.step == 0, Exempt: g.verdict.OwnersExempt && !g.guests[i]})
		sum, g.by[i] = append(sum, s[:]...), by
	}
	v := &g.verdict
	v.Judge(sum)
	for i, h := range g.histories {
		g.by[i], g.histories[i] = v.By(i, g.by[i]), h.After(v, i)
	}
	if g.step++; len(v.Bounded) > 0 {
		g.bounded++
	}
	if v.Again {
		g.redone++
	}
}

func (g *group) takeThese(norms ...float64) { g.take(func(i int) float64 { return norms[i] }) }

// The norms of healthy peers with one sample each. An untrained model is wrong about every sample; as it learns,
// most norms vanish and a few stay as they were.
var healthy = map[string]func(r *rand.Rand, step int) float64{
	"noise":  func(r *rand.Rand, _ int) float64 { return math.Exp(r.NormFloat64() / 2) },
	"growth": func(r *rand.Rand, step int) float64 { return math.Exp(r.NormFloat64()/2 + float64(step)/100) },
	"a rare class": func(r *rand.Rand, step int) float64 {
		if r.IntN(100) == 0 {
			return 2
		}
		return max(1/float64(1+step), 0.02)
	},
	"hard samples": func(r *rand.Rand, step int) float64 {
		learned := min(float64(step)/300, 1)
		return (1 + r.Float64()) / (1 + math.Exp(learned*(10+4*r.NormFloat64())))
	},
}

func TestHealthyPeersAreLeftAlone(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for name, norm := range healthy {
		for _, peers := range []int{2, 3, 8} {
			for seed := range uint64(40) {
				g, r := newGroup(peers), rand.New(rand.NewPCG(seed, uint64(peers)))
				for g.step < 2000 {
					if g.take(func(int) float64 { return norm(r, g.step) }); g.bounded > 0 {
						t.Errorf("%s, %d peers, seed %d: step %d bounds %+v", name, peers, seed, g.step, g.verdict.Bounded)
						break
					}
				}
			}
		}
	}
}

// However far the norms have fallen, a peer that is 100 times too large gets through in a few steps at most. Few steps
// are summed twice, no other peer is touched, and it is released when it is well again.
func TestBadPeer(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		g, from := newGroup(3+r.IntN(8)), r.IntN(2)*r.IntN(500)
		bad, through := r.IntN(len(g.by)), 0
		for g.step < from+300 {
			usual, sick := 1/(1+float64(g.step)/20), g.step >= from && g.step < from+200
			norms := make([]float64, len(g.by))
			for i := range norms {
				norms[i] = usual * (0.75 + r.Float64()/2)
			}
			if sick {
				norms[bad] *= 100
			}
			g.takeThese(norms...)
			if sent := norms[bad] * g.by[bad] / usual; sent > 1.5 {
				through++
			} else if sent < 0.6 {
				t.Fatalf("seed %d, step %d: scaled to %v of the usual norm", seed, g.step, sent)
			}
			if slices.ContainsFunc(g.verdict.Bounded, func(e Excess) bool { return e.Rank != bad }) {
				t.Fatalf("seed %d, step %d: bounds %+v, want only rank %d", seed, g.step, g.verdict.Bounded, bad)
			}
		}
		if through >= maxStrikes || from == 0 && through > 0 || g.redone > maxStrikes || g.bounded > 200+calmSteps || g.histories[bad].Held() {
			t.Errorf("seed %d, from step %d: %d steps got through, %d were bounded, %d summed twice; ends with %+v", seed, from, through, g.bounded, g.redone, g.histories[bad])
		}
	}
}

// A peer stays held when all others but one are left out of the steps, as in reserve.
func TestHeldAmongTwo(t *testing.T) {
	g := newGroup(3)
	for range maxStrikes {
		g.takeThese(1, 1, 64)
	}
	g.shares[0] = 0
	for range 3 * calmSteps {
		g.takeThese(0, 0.5, 32)
	}
	if want := []float64{1, 1, 1. / 64}; !slices.Equal(g.by, want) {
		t.Errorf("the factors are %v, want %v", g.by, want)
	}
}

func TestOneStep(t *testing.T) {
	nan, inf := math.NaN(), math.Inf(1)
	for _, tt := range []struct {
		name          string
		norms, shares []float64
		guests        int // the last ranks
		resumed       bool
		want          []float64
		finite        bool
	}{
		{name: "too large", norms: []float64{1, 64, 1}, want: []float64{1, 1. / 64, 1}, finite: true},
		{name: "within the bound", norms: []float64{1, 16, 1}, want: []float64{1, 1, 1}, finite: true},
		{name: "too small", norms: []float64{1, 1e-9, 1}, want: []float64{1, 1, 1}, finite: true},
		{name: "three of eight", norms: []float64{64, 64, 64, 1, 1, 1, 1, 1}, want: []float64{1. / 64, 1. / 64, 1. / 64, 1, 1, 1, 1, 1}, finite: true},
		{name: "one of two", norms: []float64{1, 64}, want: []float64{1, 1}, finite: true},
		{name: "zeros tell nothing", norms: []float64{0, 64, 1, 0}, want: []float64{1, 1, 1, 1}, finite: true},
		{name: "nor do idle peers", norms: []float64{1, 64, 1}, shares: []float64{1.5, 1.5, 0}, want: []float64{1, 1, 1}, finite: true},
		{name: "a large share", norms: []float64{290, 1, 1}, shares: []float64{2.9, 0.01, 0.01}, want: []float64{1, 1, 1}, finite: true},
		{name: "resumed", norms: []float64{1, 64, 1}, resumed: true, want: []float64{1, 1, 1}, finite: true},
		{name: "the owner's NaN", norms: []float64{1, nan, 1}, want: []float64{1, 1, 1}},
		{name: "may overflow", norms: []float64{1e38, 1e38, 1e38}, want: []float64{1, 1, 1}},
		{name: "beyond all levels", norms: []float64{1, inf, 1}, resumed: true, want: []float64{1, 0, 1}},
		{name: "a guest", norms: []float64{1, 64}, guests: 1, want: []float64{1, 1. / 64}},
		{name: "a guest, resumed", norms: []float64{1, 64}, guests: 1, resumed: true, want: []float64{1, 1. / 64}},
		{name: "a small guest", norms: []float64{64, 1}, guests: 1, want: []float64{1, 1}},
		{name: "a majority of guests", norms: []float64{1, 64, 64, 64}, guests: 3, want: []float64{1, 1. / 64, 1. / 64, 1. / 64}},
		{name: "a majority of small guests", norms: []float64{64, 64, 64, 1, 1, 1, 1}, guests: 4, want: []float64{1, 1, 1, 1, 1, 1, 1}},
		{name: "a guest's NaN", norms: []float64{0, nan}, guests: 1, want: []float64{1, 0}},
	} {
		g := newGroup(len(tt.norms))
		copy(g.shares, tt.shares)
		for i := range tt.guests {
			g.guests[len(g.guests)-1-i] = true
		}
		if tt.resumed {
			g.step = 1000
		}
		g.takeThese(tt.norms...)
		if v, again := g.verdict, slices.Min(tt.want) < 1; !slices.Equal(g.by, tt.want) || v.Again != again || v.Finite != tt.finite {
			t.Errorf("%s: factors %v, again %t, finite %t; want %v, %t, %t", tt.name, g.by, v.Again, v.Finite, tt.want, again, tt.finite)
		}
	}
}

// Newcomers do not take a spike for a fault because they have seen none, even if they are the majority, and they
// remember the peak when the older peers have gone. A run that has resumed learns its peak.
func TestPeakIsLearned(t *testing.T) {
	g := newGroup(5)
	copy(g.shares, []float64{1, 1, 0, 0, 0})
	g.takeThese(1, 1, 0, 0, 0)
	copy(g.shares, []float64{1, 1, 1, 1, 1})
	g.takeThese(1e-3, 1e-3, 1e-3, 1e-3, 1)
	copy(g.shares, []float64{0, 0, 1, 1, 1})
	if g.takeThese(0, 0, 1e-3, 1, 1e-3); g.bounded > 0 {
		t.Errorf("a spike as large as the first norms is bounded")
	}
	if g.takeThese(0, 0, 64, 1e-3, 1e-3); g.bounded != 1 {
		t.Errorf("the newcomers let 64 times the peak through")
	}

	g = newGroup(3)
	for g.step = 1000; g.step < 1000+warmSteps; {
		g.takeThese(1, 1, 1)
	}
	if g.takeThese(1, 64, 1); g.bounded != 1 {
		t.Errorf("%d steps after a checkpoint 64 times the peak gets through", warmSteps)
	}
}

func TestMedianWithout(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		all := make([]level, 2+r.IntN(8))
		for i := range all {
			all[i] = level(1 + r.IntN(6))
		}
		slices.Sort(all)
		i := r.IntN(len(all))
		rest := slices.Delete(slices.Clone(all), i, i+1)
		if got, want := medianWithout(all, all[i]), rest[len(rest)/2]; got != want {
			t.Fatalf("medianWithout(%v, %d) = %d, want %d", all, all[i], got, want)
		}
	}
}

// Whatever other peers report, a factor lies between 0 and 1.
func FuzzJudge(f *testing.F) {
	for _, s := range []Slot{{}, {float32(math.NaN()), -1}, {1<<24 - 1, 1<<24 - 1}, report{norm: huge - 1, peak: 1, recent: 1}.encode()} {
		f.Add(s[0], s[1], s[0], s[1])
	}
	f.Fuzz(func(t *testing.T, a, b, c, d float32) {
		mine, by := History{}.Report(Contribution{Norm: 1, Share: 1, First: true})
		var v Verdict
		v.Judge(append(mine[:], a, b, c, d))
		History{}.After(&v, 0)
		if by = v.By(0, by); !(by >= 0 && by <= 1) {
			t.Errorf("the factor is %v", by)
		}
	})
}
