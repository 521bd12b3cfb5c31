package plan

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	real "github.com/ringrun/ringrun/allreduce/codec"
)

const (
	millisecond = time.Millisecond
	mbit        = 1e6 / 8
)

// A line rate carries less than it says, and 118MB is what arrives.
func TestBandwidth(t *testing.T) {
	for s, want := range map[string]float64{"10Gb/s": 1.25e9 * payload, "10GBps": 1e10, "10Gi": 0} {
		if got, err := ParseBandwidth(s); got != want || (err == nil) != (want > 0) {
			t.Errorf("bandwidth %q: %v, %v; want %v", s, got, err, want)
		}
	}
}

func predict(t testing.TB, s Setup) Prediction {
	t.Helper()
	p, err := s.Predict()
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// What an algorithm takes is what the model says by which peers choose it.
func TestCostsAreThoseOfTheChoice(t *testing.T) {
	s := Setup{Params: 1, Compute: 1, Slots: 1, Link: Link{70 * time.Microsecond, 1e8}}.withDefaults()
	k := allreduce.Costs{}
	for i := range k {
		k[i].Step = 70e3
		for j, bytes := range []float64{8, 16 << 10, 256 << 10} {
			k[i].Bytes[j] = (bytes - 8) * 10 // ns
		}
	}
	for _, n := range []int{2, 3, 4, 7, 8, 16} {
		s.Peers = n
		for _, bytes := range []int{8, 1000, 100_000, 1 << 20, 64 << 20} {
			for a, got := range map[allreduce.Algorithm]cost{
				allreduce.Ring: s.ring(n, n, bytes), allreduce.Exchange: s.exchange(bytes), allreduce.Dissemination: s.dissemination(bytes),
			} {
				want := k.Time(a, n, bytes).Seconds()
				if math.Abs(got.time()-want) > 1e-6+0.001*want {
					t.Errorf("%v among %d of %d bytes: %v s, want %v", a, n, bytes, got.time(), want)
				}
			}
		}
	}
}

// Steps that were measured between network namespaces shaped to 100 Mbit/s: ten
// layers, 100 ms forward and 200 ms backward, slept.
func TestMeasuredSteps(t *testing.T) {
	for _, tt := range []struct {
		peers, layer int
		late         bool
		measured     time.Duration
	}{
		{4, 160e3, false, 316 * millisecond}, {4, 320e3, false, 517 * millisecond},
		{4, 160e3, true, 498 * millisecond}, {4, 320e3, true, 698 * millisecond},
		{8, 80e3, false, 315 * millisecond}, {8, 160e3, false, 352 * millisecond}, {8, 320e3, false, 589 * millisecond},
		{16, 160e3, false, 370 * millisecond},
	} {
		s := Setup{
			Peers: tt.peers, Params: 10 * tt.layer / 4, Compute: 300 * millisecond, First: tt.layer, Bucket: tt.layer, Late: tt.late,
			Layers: slices.Repeat([]Layer{{tt.layer / 4, 1}}, 10), Link: Link{50 * time.Microsecond, 100 * mbit * payload},
		}
		p := predict(t, s)
		if off := p.Step.Seconds()/tt.measured.Seconds() - 1; math.Abs(off) > 0.05 {
			t.Errorf("%d peers, %d bytes a layer, late %v: %v, measured %v (%+.1f %%)", tt.peers, tt.layer, tt.late, p.Step, tt.measured, 100*off)
		}
	}
}

// Better links, or less to send, never make a step longer; nothing is below what
// computation takes; and parts add up.
func TestProperties(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	for range 500 {
		s := Setup{
			Peers: 1 + rng.IntN(100), Slots: 1 + rng.IntN(8), Params: 1 + rng.IntN(1e8), Compute: time.Duration(1 + rng.IntN(1e9)),
			Update: time.Duration(rng.IntN(1e6)), Late: rng.IntN(2) == 0, Jitter: rng.Float64() / 10, Constant: rng.IntN(2) == 0,
			Bucket: 1 + rng.IntN(30e6), Codec: "half", // with which peers do not choose by the time of one vector alone
			Link: Link{time.Duration(rng.IntN(1e7)), math.Pow(10, 6+4*rng.Float64())},
		}
		p := predict(t, s)
		better := map[string]Setup{"bandwidth": s, "latency": s, "codec": s, "overlap": s}
		for name, b := range better {
			switch name {
			case "bandwidth":
				b.Link.Bandwidth *= 2
			case "latency":
				b.Link.Latency /= 2
			case "codec":
				b.Params = (b.Params + 1) / 2
			case "overlap":
				b.Late = false
			}
			if q := predict(t, b); q.Step > p.Step+p.Step/1000+1000 && name != "codec" {
				t.Errorf("better %s: %v instead of %v, of %+v", name, q.Step, p.Step, s)
			}
		}
		if p.Step < p.Compute || p.Efficiency > 1.0001 || p.Speedup > 1.0001*float64(s.Peers) || p.Hidden+p.Exposed > p.Comm+p.Comm/1000+1000 && p.Exposed < p.Comm {
			t.Errorf("%+v of %+v", p, s)
		}
		if (s.Peers == 1) != (p.Comm == 0) || p.Limit == "" {
			t.Errorf("%+v of %+v", p, s)
		}
	}
}

func TestTable(t *testing.T) {
	s := Setup{Peers: 6, Params: 25e6, Compute: 180 * millisecond, Link: Link{100 * time.Microsecond, 1000 * mbit * payload}}
	all, err := s.Table()
	if err != nil {
		t.Fatal(err)
	}
	var peers []int
	for _, p := range all {
		peers = append(peers, p.Peers)
	}
	if !slices.Equal(peers, []int{1, 2, 4, 6}) || all[0].Efficiency != 1 || all[0].Speedup != 1 {
		t.Errorf("peers %v, alone %+v", peers, all[0])
	}
	if p := all[3]; p.Step < time.Second || !strings.HasPrefix(p.Limit, "bandwidth: 167 MB leave each host") {
		t.Errorf("among six: %+v", p)
	}
}

// The codecs of a plan write as many bytes as those of the name.
func TestSharesOfCodecs(t *testing.T) {
	for name := range codecs {
		c, err := real.ByName(name)
		if err != nil {
			t.Fatal(err)
		}
		const n = 1 << 20
		if want := float64(c.Bound(allreduce.Float32, n)) / (4 * n); math.Abs(Share(name)-want) > 1e-3 {
			t.Errorf("%s: a share of %v, want %v", name, Share(name), want)
		}
	}
}

// On links between homes peers take steps alone, as many as it needs for communication to take a
// twentieth of the time.
func TestLocalSteps(t *testing.T) {
	s := Setup{Peers: 4, Params: 2e6, Compute: 500 * millisecond, Codec: "int8", Link: Link{40 * millisecond, 20 * mbit * payload}}
	all, err := s.Advice()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(all, func(a Advice) bool { return strings.HasPrefix(a.What, "-local") && a.Times > 2.5 }) {
		t.Errorf("no local steps in %+v", all)
	}
	s.Alone = s.withDefaults().localStepsNeeded()
	if p := predict(t, s); s.Alone < 10 || s.Alone > 100 || p.Efficiency < 0.945 || p.Efficiency > 0.98 {
		t.Errorf("with %d local steps: %+v", s.Alone, p)
	}
}

// What would help is said, and what comes of it; where nothing is wrong there is
// nothing to say.
func TestAdvice(t *testing.T) {
	slow := Setup{Peers: 8, Params: 25e6, Compute: 1500 * millisecond, Link: Link{100 * time.Microsecond, 1000 * mbit * payload}}
	all, err := slow.Advice()
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]bool{}
	for i, a := range all {
		found[a.What] = true
		if a.Gain < leastGain || i > 0 && a.Gain > all[i-1].Gain || a.Then.Efficiency <= predict(t, slow).Efficiency {
			t.Errorf("advice %d: %+v", i, a)
		}
	}
	if !found["-codec half"] || !found["-codec int8"] || !found["links of twice the bandwidth"] || found["links of half the latency"] {
		t.Errorf("advice %v", found)
	}
	fast := slow
	fast.Link.Bandwidth = 1e11
	if all, err := fast.Advice(); err != nil || len(all) > 0 {
		t.Errorf("on fast links: %+v, %v", all, err)
	}
	far := slow
	far.Link = Link{50 * millisecond, 1e12}
	if p := predict(t, far); !strings.HasPrefix(p.Limit, "latency") {
		t.Errorf("on far links: %+v", p)
	}
}

func TestMistakes(t *testing.T) {
	good := Setup{Peers: 2, Params: 1, Compute: 1, Link: Link{0, 1}}
	predict(t, good)
	for i, change := range []func(s *Setup){
		func(s *Setup) { s.Peers = 0 }, func(s *Setup) { s.Params = 0 }, func(s *Setup) { s.Compute = 0 }, func(s *Setup) { s.Alone = -1 }, func(s *Setup) { s.Codec = "zstd" },
		func(s *Setup) { s.Link.Bandwidth = 0 }, func(s *Setup) { s.Forward = 1 }, func(s *Setup) { s.Layers = []Layer{{1, 0}} },
		func(s *Setup) { s.Jitter = math.NaN() }, func(s *Setup) { s.Link.Bandwidth = math.NaN() }, func(s *Setup) { s.Bucket = -1 },
	} {
		s := good
		change(&s)
		var e *ErrSetup
		if _, err := s.Predict(); !errors.As(err, &e) {
			t.Errorf("mistake %d: %v", i, err)
		}
	}
}

// Of four peers one is half as fast: they do 3.5 times the work of one, or twice if each gets
// as much as any other.
func TestUnevenPeers(t *testing.T) {
	s := Setup{Peers: 4, Params: 1, Compute: 100 * millisecond, Speeds: []float64{1, 1, 1, .5}, Link: Link{0, 1e12}}
	auto := predict(t, s)
	s.Even = true
	even := predict(t, s)
	if math.Abs(auto.Speedup-3.5) > 0.01 || math.Abs(even.Speedup-2) > 0.01 || auto.Even != even.Step || even.Even != 0 {
		t.Errorf("speed-up %.2f and %.2f, want 3.5 and 2; even shares are said to take %v, and take %v", auto.Speedup, even.Speedup, auto.Even, even.Step)
	}
	if math.Abs(auto.Efficiency-1) > 0.01 || math.Abs(even.Efficiency-2/3.5) > 0.01 {
		t.Errorf("efficiencies %.2f and %.2f", auto.Efficiency, even.Efficiency)
	}
	s.Constant, s.Even = true, false
	if p := predict(t, s); math.Abs(p.Speedup-3.5) > 0.01 || math.Abs(p.Efficiency-1) > 0.01 {
		t.Errorf("of one batch: speed-up %.2f, efficiency %.2f", p.Speedup, p.Efficiency)
	}
}

func TestErrorNamesOneMistake(t *testing.T) {
	for want, s := range map[string]Setup{
		"a width of 16, expected 1 to 8 bytes": {Width: 16}, "a jitter of 5, expected a share": {Jitter: 5}, "an update of -1ns, expected": {Update: -1},
	} {
		s.Peers, s.Params, s.Compute = 1, 1000, time.Second
		if _, err := s.Table(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v; want %s", err, want)
		}
	}
}
