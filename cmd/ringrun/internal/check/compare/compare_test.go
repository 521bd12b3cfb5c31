package compare

import (
	"encoding/binary"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// snapshotOf returns one weight, whose bytes arrive in chunks of some size.
func snapshotOf(t *testing.T, elements []float32, chunk int) (s Snapshot) {
	t.Helper()
	encoded, _ := binary.Append(nil, binary.LittleEndian, elements)
	write := func(w io.Writer) (err error) {
		for part := range slices.Chunk(encoded, chunk) {
			_, err = w.Write(part)
		}
		return err
	}

	tensor := safetensors.Tensor{Name: "w", Type: safetensors.F32, Shape: []int{len(elements)}}
	if err := s.AddTensors(Weight, safetensors.Part{Tensor: tensor, Write: write}); err != nil {
		t.Fatal(err)
	}
	return s
}

func normal(seed, step, count int) []float32 {
	random := rand.New(rand.NewPCG(uint64(seed), uint64(step)))
	elements := make([]float32, count)
	for i := range elements {
		elements[i] = float32(random.NormFloat64())
	}
	return elements
}

func TestSketchEstimatesDistance(t *testing.T) {
	for _, count := range []int{1, 31, 33, 1000, 65536} {
		for _, stride := range []int{1, sketchSums, count} {
			a := normal(1, 0, count)
			b := slices.Clone(a)
			want := 0.0
			for i := 0; i < count; i += stride {
				b[i]++
				want = math.Hypot(want, 1)
			}

			if gaps := Snapshots(snapshotOf(t, a, 7), snapshotOf(t, a, 4096)); gaps != nil {
				t.Errorf("%d elements: the sketch depends on the chunks", count)
			}
			gaps := Snapshots(snapshotOf(t, a, 7), snapshotOf(t, b, 4096))
			if len(gaps) != 1 || math.Abs(gaps[0].Size/want-1) > 0.45 {
				t.Errorf("%d elements, stride %d: got %+v, want a distance near %g", count, stride, gaps, want)
			}
		}
	}
}

func TestNotFinite(t *testing.T) {
	nan := float32(math.NaN())
	first := snapshotOf(t, []float32{nan, 0, 1}, 12)
	if gaps := Snapshots(first, snapshotOf(t, []float32{nan, 0, 1}, 12)); gaps != nil {
		t.Errorf("equal NaNs give %+v", gaps)
	}
	if gaps := Snapshots(first, snapshotOf(t, []float32{0, nan, 1}, 12)); len(gaps) != 1 || !math.IsInf(gaps[0].Size, 1) {
		t.Errorf("a NaN in another place gives %+v", gaps)
	}
}

// A disturbance is a difference of some size, relative to an update, in some steps.
type disturbance struct {
	size        float32
	first, last int
}

const testSteps = 60

// simulate compares a run with one that has a fault, which is the same in every pair, and noise, which has a seed.
func simulate(t *testing.T, count int, fault, noise disturbance, seed int) *Comparison {
	weights := normal(0, 0, count)
	want := &History{Starts: map[int]Snapshot{0: snapshotOf(t, weights, 4096)}}
	got := new(History)
	for step := 1; step <= testSteps; step++ {
		for i, update := range normal(0, step, count) {
			weights[i] += update
		}

		other := slices.Clone(weights)
		disturb := func(d disturbance, seed int) {
			for i, x := range normal(seed, step, count) {
				if step >= d.first && step <= d.last {
					other[i] += d.size * x
				}
			}
		}
		disturb(fault, -1)
		disturb(noise, seed)

		want.Steps = append(want.Steps, []Snapshot{snapshotOf(t, weights, 4096)})
		got.Steps = append(got.Steps, []Snapshot{snapshotOf(t, weights, 4096), snapshotOf(t, other, 4096)})
	}
	return Runs(want, got, func(Gap) bool { return false })
}

func TestRepetitionTellsFaultsFromRounding(t *testing.T) {
	always := func(size float32) disturbance { return disturbance{size, 1, testSteps} }
	for _, tt := range []struct {
		name         string
		count        int
		fault, noise disturbance
		firstFault   int
	}{
		{"coarse rounding", 100, always(0), always(0.05), 0},
		{"a biased factor in 16 bits", 100, always(0.004), always(0.003), 0},
		{"one number that is only rounding", 1, always(0), always(1), 0},
		{"a sample at a kink", 100, always(0), disturbance{0.1, 20, 20}, 0},
		{"a small fault in one step", 100, disturbance{0.002, 20, 20}, always(1e-6), 20},
		{"a late fault under coarse rounding", 100, disturbance{0.1, 50, testSteps}, always(0.003), 50},
		{"a fault that selects rows", 100, always(0.2), always(0.05), 1},
		{"a large fault in the only step that differs", 100, disturbance{12, 20, 20}, disturbance{0.02, 20, 20}, 20},
	} {
		for seed := 1; seed <= 20; seed++ {
			first := simulate(t, tt.count, tt.fault, tt.noise, seed)
			faults := first.Repeated(simulate(t, tt.count, tt.fault, tt.noise, 100+seed), false).Faults
			got := 0
			if len(faults) > 0 {
				got = faults[0].Step
			}
			if got != tt.firstFault || len(first.Suspects()) == 0 {
				t.Errorf("%s, seed %d: %d suspects, and a fault from step %d, want %d", tt.name, seed, len(first.Suspects()), got, tt.firstFault)
			}
		}
	}
}

func TestExceedsChance(t *testing.T) {
	dropout := disturbance{0.2, 1, testSteps}
	chance := simulate(t, 100, disturbance{}, dropout, 1)
	gaps := simulate(t, 100, disturbance{5, 20, testSteps}, dropout, 2)
	for from, want := range map[int]bool{1: false, 20: true, testSteps + 1: false} {
		if got := gaps.ExceedsChance(chance, from); got != want {
			t.Errorf("from step %d: got %t, want %t", from, got, want)
		}
	}
}
