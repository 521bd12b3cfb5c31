package compress

import (
	"context"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A cutter is a codec that rounds towards zero, to so many steps of the greatest magnitude among 256.
type cutter struct {
	codec.Half
	steps float64
}

func (cutter) ID() uint8                         { return 200 }
func (cutter) Name() string                      { return "cutter" }
func (cutter) Bound(_ allreduce.Type, n int) int { return 4 * n }

func (c cutter) AppendTo(b []byte, x allreduce.Vector) []byte {
	for block := range slices.Chunk(allreduce.Elements[float32](x), 256) {
		most := 0.0
		for _, v := range block {
			most = max(most, math.Abs(float64(v)))
		}
		for _, v := range block {
			if most > 0 {
				steps := float64(v) / most * c.steps
				v = float32(math.Trunc(steps+math.Copysign(1e-3, steps)) * most / c.steps) // again: the same
			}
			b = binary.LittleEndian.AppendUint32(b, math.Float32bits(v))
		}
	}
	return b
}

func (cutter) Decode(x allreduce.Vector, b []byte) error {
	copy(x.Bytes(), b)
	return nil
}

// A guarded Method sums by what a Choice says.
type guarded struct {
	*Choice
	open  *allreduce.Comm // as a group opens it
	blind bool
	worst float64 // by lost, of all tensors, now and then
}

func (g *guarded) Keep() { g.Choice.Keep(false) }

func (g *guarded) Sum(ctx context.Context, c *allreduce.Comm, s Step, tensors []Tensor) error {
	if g.open == nil {
		g.open = c.With(g.Codec())
	}
	by := g.On(g.open)
	for _, t := range tensors {
		if err := by.StartSum(allreduce.Into{To: allreduce.Of(t.To), From: allreduce.Of(t.From), By: s.By}).Wait(ctx); err != nil {
			return err
		}
		if s.Number%20 == 0 {
			exact := make([]float32, len(t.To))
			if err := c.StartSum(allreduce.Into{To: allreduce.Of(exact), From: allreduce.Of(t.From), By: s.By}).Wait(ctx); err != nil {
				return err
			}
			g.worst = max(g.worst, relativeError(exact, t.To))
		}
	}
	if g.Due() && !g.blind {
		if err := g.Look(ctx, s, tensors); err != nil {
			return err
		}
	}
	return g.Summed(ctx, 0)
}

// guards returns a Method with a Choice for each peer. A codec takes the place of the last route.
func guards(t *testing.T, n int, name string, in allreduce.Codec, said *[]string) (all []Method) {
	for range n {
		ch, err := NewChoice(name, func(text string) { *said = append(*said, text) })
		if err != nil {
			t.Fatal(err)
		}
		if in != nil {
			ch.routes[len(ch.routes)-1] = route{name: in.Name(), codec: in}
		}
		all = append(all, &guarded{Choice: ch})
	}
	return all
}

// TestGuard plays steps with gradients of some kinds, and looks at what they travel by at the end.
func TestGuard(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	usual := func(r *rand.Rand, _ int) float64 { return math.Pow(r.NormFloat64(), 3) }
	rare := func(huge float64) func(r *rand.Rand, i int) float64 {
		return func(r *rand.Rand, i int) float64 {
			if i%200 == 0 {
				return huge
			}
			return r.NormFloat64()
		}
	}
	for name, tt := range map[string]struct {
		choice string
		codec  allreduce.Codec
		draw   func(r *rand.Rand, i int) float64
		want   string
	}{
		"ordinary gradients":                 {"int8", nil, usual, "int8"},
		"ordinary gradients, 16 bits":        {"half", nil, usual, "half"},
		"ordinary gradients, 7 bits":         {"bf16", nil, usual, "bf16"},
		"rare huge elements":                 {"int8", nil, rare(3000), "half"},
		"rare elements beyond 16 bits":       {"int8", nil, rare(1e7), "raw"},
		"rare elements beyond 16 bits, bf16": {"bf16", nil, rare(1e7), "bf16"},
		"a codec that truncates":             {"int8", cutter{steps: 7}, usual, "half"},
		"one that does so finely":            {"int8", cutter{steps: 127}, usual, "int8"},
		"zeros":                              {"int8", nil, func(*rand.Rand, int) float64 { return 0 }, "int8"},
		"no numbers": {"int8", nil, func(r *rand.Rand, i int) float64 {
			if i%1000 == 0 {
				return math.NaN()
			}
			return r.NormFloat64()
		}, "int8"},
	} {
		t.Run(name, func(t *testing.T) {
			var said []string
			g := newGroup(t, guards(t, 3, tt.choice, tt.codec, &said))
			parts := tensors(3, []int{100, 200}, []int{5}, []int{3000})
			r := rand.New(rand.NewPCG(1, 2))
			table := make([]float32, 100_000) // gradients are cut from it, with their rare elements in the same places
			for i := range table {
				table[i] = float32(tt.draw(r, i))
			}
			for step := range checkAgain + 3*checkEvery + 1 { // each tensor is checked, and the first one again
				for _, p := range parts {
					for i := range p {
						p[i].From = table[1000*r.IntN(80):][:len(p[i].To)]
					}
				}
				g.each(func(rank int) error {
					return g.methods[rank].Sum(t.Context(), g.comms[rank], Step{Number: uint64(step), By: 1. / 3}, parts[rank])
				})
				g.keep()
			}
			for rank, m := range g.methods {
				if got := m.(*guarded).Choice.Name(); got != tt.want && !(tt.codec != nil && tt.want == "int8" && got == tt.codec.Name()) {
					t.Errorf("rank %d ends with %s, want %s", rank, got, tt.want)
				}
			}
			if steps := map[string]int{"half": 1, "raw": 2}[tt.want]; tt.want != tt.choice && len(said) != steps || tt.want == tt.choice && len(said) > 0 {
				t.Errorf("said %q", said)
			}
		})
	}
}

// TestGuardBounds shows where mostLost comes from: what is lost in training, and what becomes of the
// loss of the model.
func TestGuardBounds(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	if testing.Short() {
		t.Skip("for some seconds")
	}
	e, dense := undisturbed(t)
	for _, tt := range []struct {
		codec       allreduce.Codec
		blind       bool
		least, most float64 // that is lost in the worst step
		ends        string
		loss        float64 // by how much it may be higher
	}{
		{codec.Int8{}, false, 0.01, mostLost / 5, "int8", 0.01},
		{cutter{steps: 7}, true, mostLost * 1.5, 1, "cutter", 1},
		{cutter{steps: 7}, false, mostLost * 1.5, 1, "half", 0.01},
	} {
		if tt.blind && !ringtest.InTier(ringtest.Full) {
			continue
		}
		var said []string
		all := guards(t, trainPeers, "int8", tt.codec, &said)
		for _, m := range all {
			m.(*guarded).blind = tt.blind
		}
		more := train(t, e, all, false, false)/dense - 1
		g := all[0].(*guarded)
		t.Logf("%s, blind %t: %.2f is lost at most, and the loss is %+.1f %% higher", tt.codec.Name(), tt.blind, g.worst, 100*more)
		if g.worst < tt.least || g.worst > tt.most || g.Choice.Name() != tt.ends || more > tt.loss {
			t.Errorf("it ends with %s; want %+v", g.Choice.Name(), tt)
		}
	}
}

// stuck is a way that sends nothing.
type stuck struct{}

func (stuck) compresses(Tensor) bool { return true }
func (stuck) reset()                 {}
func (stuck) sum(_ context.Context, _ *allreduce.Comm, _ uint64, parts []part) error {
	for _, p := range parts {
		clear(p.To)
	}
	return nil
}

// TestGuardOfMethods lets a method keep more and more, and others what they need to.
func TestGuardOfMethods(t *testing.T) {
	for name, want := range map[string]string{"topk:0.01,warmup=0": "", "powersgd:2": "", "topk:0.01,warmup=0,momentum=0.9": "", "int4": "", "onebit": "", "stuck": "int8"} {
		t.Run(name, func(t *testing.T) {
			var said []string
			g := newGroup(t, make([]Method, 3))
			parts := tensors(3, []int{40, 50}, []int{50})
			choices := make([]*Choice, 3)
			g.each(func(rank int) (err error) {
				if name == "stuck" {
					choices[rank], err = NewChoice("topk", func(text string) { said = append(said, text) })
					choices[rank].routes[3] = route{name: name, codec: allreduce.Raw, method: &feedback{compressor: stuck{}, name: name}}
					return err
				}
				choices[rank], err = NewChoice(name, func(text string) { said = append(said, text) })
				return err
			})
			r, ask := rand.New(rand.NewPCG(1, 2)), false
			for step := range 300 {
				draw(r, parts)
				g.each(func(rank int) error {
					ch, s := choices[rank], Step{Number: uint64(step), By: 1. / 3, Whole: ask}
					c := ch.On(g.comms[rank])
					if m := ch.Method(); m != nil {
						if err := m.Sum(t.Context(), c, s, parts[rank]); err != nil {
							return err
						}
					}
					return ch.Summed(t.Context(), 0)
				})
				asked := ask
				for _, ch := range choices {
					ask = ch.Keep(asked)
				}
			}
			for _, ch := range choices {
				if want == "" && (ch.Method() == nil || len(said) > 0) || want != "" && (ch.Name() != want || len(said) != 1 || !strings.HasPrefix(said[0], "-codec "+name+" loses")) {
					t.Errorf("ends with %s, and said %q", ch.Name(), said)
				}
			}
		})
	}
}
