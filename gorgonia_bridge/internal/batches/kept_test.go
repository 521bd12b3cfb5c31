package batches

import (
	"math/rand"
	randv2 "math/rand/v2"
	"reflect"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func TestKeepRestores(t *testing.T) {
	type progress struct {
		Losses []float64
		Best   *tensor.Dense
	}
	dense := func(values ...float64) *tensor.Dense { return tensor.New(tensor.WithBacking(values)) }

	for name, tt := range map[string]struct{ saved, fresh any }{
		"a number":             {new(3), new(0)},
		"a text":               {new("warm"), new("")},
		"a slice in place":     {[]int{2, 0, 1}, []int{0, 1, 2}},
		"a slice that grows":   {&[]float64{1, 2}, new([]float64)},
		"a slice that shrinks": {new([]float64), &[]float64{1, 2}},
		"a map in place":       {map[string]int{"a": 1}, map[string]int{"b": 2}},
		"a tensor in place":    {dense(1, 2), dense(0, 0)},
		"tensors, some nil":    {&[]*tensor.Dense{nil, dense(1, 2)}, new([]*tensor.Dense)},
		"values":               {&[]G.Value{dense(1, 2), G.NewF64(3)}, new([]G.Value)},
		"a struct":             {&progress{[]float64{1}, dense(1, 2)}, new(progress)},
		"a struct with zeros":  {new(progress), &progress{[]float64{1}, dense(1, 2)}},
	} {
		t.Run(name, func(t *testing.T) {
			from, to := aloneRing(t), aloneRing(t)
			from.Keep("it", tt.saved)
			to.Keep("it", tt.fresh)

			saved, err := from.state.kept.capture()
			if err == nil {
				err = to.state.kept.install(saved)
			}
			if err != nil || from.err != nil {
				t.Fatal(err, from.err)
			}
			if got, want := contentsOf(tt.fresh), contentsOf(tt.saved); !reflect.DeepEqual(got, want) {
				t.Errorf("restored %v, want %v", got, want)
			}
		})
	}
}

func TestKeptGeneratorContinues(t *testing.T) {
	type generator interface{ Uint64() uint64 }

	for name, seeded := range map[string]func(seed byte) generator{
		"NewSource": func(seed byte) generator { return rand.New(rand.NewSource(int64(seed))) },
		"PCG":       func(seed byte) generator { return randv2.New(randv2.NewPCG(uint64(seed), 0)) },
		"ChaCha8":   func(seed byte) generator { return randv2.New(randv2.NewChaCha8([32]byte{seed})) },
	} {
		t.Run(name, func(t *testing.T) {
			used, fresh := seeded(1), seeded(2)
			from, to := aloneRing(t), aloneRing(t)
			from.Keep("it", used)
			to.KeepAll(map[string]any{"it": fresh})
			for range 100 {
				used.Uint64()
			}

			saved, err := from.state.kept.capture()
			if err == nil {
				err = to.state.kept.install(saved)
			}
			if err != nil || from.err != nil {
				t.Fatal(err, from.err)
			}
			for i := range 2 * registerWords {
				if got, want := fresh.Uint64(), used.Uint64(); got != want {
					t.Fatalf("number %d is %d, want %d", i, got, want)
				}
			}
		})
	}
}

func TestKeptGeneratorFollowsItsVariable(t *testing.T) {
	r, random := aloneRing(t), rand.New(rand.NewSource(1))
	r.Keep("it", &random)
	random = rand.New(rand.NewSource(2))
	saved, err := r.state.kept.capture()
	want := random.Int63()

	random = rand.New(rand.NewSource(3))
	if err == nil {
		err = r.state.kept.install(saved)
	}
	if got := random.Int63(); err != nil || got != want {
		t.Errorf("the next number is %d, with the error %v; want %d", got, err, want)
	}
}

// contentsOf leaves out what does not belong to a value: addresses, engines, and whether an empty slice is nil.
func contentsOf(what any) any {
	v := reflect.ValueOf(what)
	if !v.IsValid() || (v.Kind() == reflect.Pointer && v.IsNil()) {
		return nil
	}
	if value, isValue := what.(G.Value); isValue {
		return value.Data()
	}

	var parts []any
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Slice:
		for _, element := range v.Seq2() {
			parts = append(parts, contentsOf(element.Interface()))
		}
	case reflect.Struct:
		for _, field := range v.Fields() {
			parts = append(parts, contentsOf(field.Interface()))
		}
	default:
		return v.Interface()
	}
	return parts
}

func TestKeepAndTotalRefuse(t *testing.T) {
	type hidden struct {
		Epoch  int
		cursor int
	}

	for want, misuse := range map[string]func(r *Ring){
		"pass a pointer to the variable": func(r *Ring) { r.Keep("it", 3) },
		"the field cursor":               func(r *Ring) { r.Keep("it", &hidden{cursor: 1}) },
		"draw from Ring.Rand":            func(r *Ring) { r.Keep("it", rand.New(struct{ rand.Source }{rand.NewSource(1)})) },
		"do not keep it":                 func(r *Ring) { r.Keep("it", r.Rand()) },
		"the generator is nil":           func(r *Ring) { r.Keep("it", new(*rand.Rand)) },
		"[]interface {} points":          func(r *Ring) { r.Keep("it", []any{new(1), new(0.5)}) },
		"give them to Ring.KeepAll":      func(r *Ring) { r.Keep("it", map[string]*int{"step": new(1)}) },
		`Keep("best"): a float64`:        func(r *Ring) { r.KeepAll(map[string]any{"step": new(1), "best": 0.5}) },
		"got a float64":                  func(r *Ring) { r.Total("it", 0.5) },
	} {
		r := aloneRing(t)
		misuse(r)
		expectRefusal(t, want, ringResult{err: r.Close()})
	}
}

// addsUp returns the mean loss of its last epoch, the rows that it has trained on, and the rows that it has skipped.
var addsUp = withEpochs(func(p *process) G.Nodes {
	m := p.mlp(p.adding)
	s := p.solver(adam())
	trained, meanLoss := 0, 0.0
	var skipped int64
	p.keep("trained", &trained)
	p.total("trained", &trained)
	p.total("an earlier name", &skipped)
	p.total("skipped", &skipped)

	for range p.epochs(programEpochs) {
		loss := 0.0
		p.total("loss", &loss)
		for b := range p.batches() {
			if b == 1 {
				skipped += int64(p.rows)
				continue
			}

			m.pass(b)
			trained += p.rows
			stepOn(s, m.weights...)
			loss += m.cost.Data().(float64)
		}
		meanLoss = loss / 3
	}
	return G.Nodes{constantOf(meanLoss, float64(trained), float64(skipped))}
})

func TestTotalsAreThoseOfThePlainProgram(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	want := plainWeights(addsUp)
	testThroughFaults(t, addsUp, want)

	// The checkpoint is from the middle of the last epoch, whose loss the program returns.
	peertest.Simulate(t, func(t *testing.T) {
		resumed := newRingRun(t, addsUp)
		resumed.expect(want, stopAndResume(t, newRingRun(t, addsUp), resumed, 13)...)
	})
}

func TestCheckpointWithOtherKeptVariables(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		counts := func(declare func(p *process, name string, what any)) ringProgram {
			return func(p *process) G.Nodes {
				declare(p, "count", new(int))
				return twoSolvers(p)
			}
		}

		second := newRingRun(t, counts((*process).total))
		second.expect(plainWeights(twoSolvers), stopAndResume(t, newRingRun(t, twoSolvers), second, 1)...)
		second.expectWarning("lacks a variable that this program gives to Total")

		results := stopAndResume(t, newRingRun(t, counts((*process).keep)), newRingRun(t, twoSolvers), 1)
		expectRefusal(t, `has not called Keep("count")`, results...)
	})
}
