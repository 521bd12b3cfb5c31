package secure

import (
	"bytes"
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// agree returns the Masks of one peer for each context.
func agree(t testing.TB, contexts ...string) []*Masks {
	keys, publics := make([]Key, len(contexts)), make([][]byte, len(contexts))
	for rank := range keys {
		keys[rank], _ = NewKey()
		publics[rank] = keys[rank].Public()
	}

	all := make([]*Masks, len(keys))
	for rank, key := range keys {
		var err error
		if all[rank], err = key.Agree(rank, publics, []byte(contexts[rank])); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

func add(terms []allreduce.Vector) []byte {
	sum := allreduce.Over(make([]byte, len(terms[0].Bytes())), terms[0].Type())
	for _, x := range terms {
		for i := range x.Len() {
			if x.Type() == allreduce.Uint32 {
				allreduce.Elements[uint32](sum)[i] += allreduce.Elements[uint32](x)[i]
			} else {
				allreduce.Elements[uint64](sum)[i] += allreduce.Elements[uint64](x)[i]
			}
		}
	}
	return sum.Bytes()
}

// play sums a vector of each peer in place. watch, if not nil, sees each message of all peers.
func play[T float32 | float64 | int64](masks []*Masks, inputs [][]T, watch func([]allreduce.Vector)) (err error) {
	sums := make([]*Sum, len(masks))
	for rank, m := range masks {
		if sums[rank], err = m.Begin([]allreduce.Vector{allreduce.Of(inputs[rank])}); err != nil {
			return err
		}
	}

	for !sums[0].Done() {
		messages := make([]allreduce.Vector, len(sums))
		for rank, s := range sums {
			messages[rank], _ = s.Send()
		}
		if watch != nil {
			watch(messages)
		}

		total := add(messages)
		for rank, s := range sums {
			copy(messages[rank].Bytes(), total)
			err = s.Receive()
		}
	}
	return err
}

// It needs no range: numbers of any magnitude add up, also if all peers have the largest.
//
// Promise: secure sum.
func TestAnyMagnitude(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		masks := agree(t, make([]string, 3+rng.IntN(6))...)
		checkSum[float32](t, rng, masks, math.Ldexp(1-0x1p-24, rng.IntN(240)-120), 0x1p-23)
		checkSum[float64](t, rng, masks, math.Ldexp(1-0x1p-53, rng.IntN(1960)-950), 0x1p-49)
	}
}

func checkSum[T float32 | float64](t *testing.T, rng *rand.Rand, masks []*Masks, largest, tolerance float64) {
	inputs, want := make([][]T, len(masks)), make([]float64, 50)
	for rank := range inputs {
		inputs[rank] = []T{T(largest), T(-largest)}
		for len(inputs[rank]) < len(want) {
			inputs[rank] = append(inputs[rank], T(largest*(2*rng.Float64()-1)))
		}
		for i, x := range inputs[rank] {
			want[i] += float64(x)
		}
	}

	if err := play(masks, inputs, nil); err != nil || !slices.Equal(inputs[0], inputs[len(masks)-1]) {
		t.Fatalf("the peers have %v: %v", inputs, err)
	}
	for i, got := range inputs[0] {
		if !(math.Abs(float64(got)-want[i]) <= tolerance*largest*float64(len(masks))) {
			t.Fatalf("%d peers with up to %g: element %d is %g, want %g", len(masks), largest, i, got, want[i])
		}
	}
}

func TestCountsAndNaN(t *testing.T) {
	masks := agree(t, "", "", "")
	floats := [][]float64{{1e12, 1, math.NaN(), 0}, {3, 2, 1, 0}, {4, 3, 1, math.Inf(-1)}}
	err := play(masks, floats, nil)
	if got := floats[1]; err != nil || got[0] != 1e12+7 || got[1] != 6 || !math.IsNaN(got[2]) || !math.IsNaN(got[3]) {
		t.Errorf("got %v, %v", got, err)
	}

	integers := [][]int64{{-5}, {1 << 60}, {2}}
	if err := play(masks, integers, nil); err != nil || integers[0][0] != 1<<60-3 {
		t.Errorf("got %v, %v", integers, err)
	}
}

// chiSquared returns Pearson's statistic for equally frequent bytes. For random ones it exceeds 450 once in 10¹² times.
func chiSquared(b []byte) (sum float64) {
	var counts [256]float64
	for _, x := range b {
		counts[x]++
	}
	expected := float64(len(b)) / 256
	for _, n := range counts {
		sum += (n - expected) * (n - expected) / expected
	}
	return sum
}

// The messages of any peers but all add up to random bytes, and no mask is used twice.
//
// Promise: secure sum.
func TestPartialSumsAreRandom(t *testing.T) {
	seen := map[string]bool{}
	masks := agree(t, "", "", "", "")
	for _, masks := range [][]*Masks{masks, masks, agree(t, "", "", "", "")} {
		partial := make([][]byte, 1<<len(masks))
		zeros := [][]float32{make([]float32, 70_000), make([]float32, 70_000), make([]float32, 70_000), make([]float32, 70_000)}

		err := play(masks, zeros, func(messages []allreduce.Vector) {
			for subset := 1; subset < len(partial); subset++ {
				var some []allreduce.Vector
				for rank, m := range messages {
					if subset>>rank&1 == 1 {
						some = append(some, m)
					}
				}
				partial[subset] = append(partial[subset], add(some)...)
			}
		})
		if err != nil {
			t.Fatal(err)
		}

		for subset, sum := range partial[1:] {
			if isAll := subset+2 == len(partial); (chiSquared(sum) > 450) != isAll {
				t.Errorf("the peers %04b have sent bytes with χ² = %.0f", subset+1, chiSquared(sum))
			}
		}
		for word := range slices.Chunk(partial[1], 8) {
			if seen[string(word)] {
				t.Fatalf("the mask %x is used twice", word)
			}
			seen[string(word)] = true
		}
	}
}

// A peer that takes its own masks off another's message is left with random bytes.
//
// Promise: secure sum.
func TestOnePeerCannotUnmask(t *testing.T) {
	masks := agree(t, "", "", "")
	sent := allreduce.Of(make([]uint32, 10_000))
	masks[0].next().mask(sent)

	for _, other := range []int{1, 2} {
		pair := &Masks{rank: 1, secrets: [][]byte{masks[other].secrets[0], masks[other].secrets[other]}}
		pair.next().mask(sent)
		if isOpen := chiSquared(sent.Bytes()) > 450; isOpen != (other == 2) {
			t.Errorf("after %d of the 2 other peers have removed their masks, the message is open: %t", other, isOpen)
		}
	}
}

// Peers with different models send nothing but the first message.
//
// Promise: secure sum.
func TestOtherModel(t *testing.T) {
	messages := 0
	err := play(agree(t, "a", "a", "b"), [][]float32{{1}, {2}, {3}}, func([]allreduce.Vector) { messages++ })
	if !errors.Is(err, ErrMasks) || messages != 1 {
		t.Errorf("got %v after %d messages", err, messages)
	}
}

// FuzzReceive checks that no key and no sum from other peers makes a Sum panic, or go on for ever.
func FuzzReceive(f *testing.F) {
	f.Add(bytes.Repeat([]byte{9}, 32), append(make([]byte, 8), bytes.Repeat([]byte{255}, 4000)...))
	f.Add(make([]byte, 32), []byte{1})

	f.Fuzz(func(t *testing.T, public, answer []byte) {
		key, _ := NewKey()
		masks, err := key.Agree(0, [][]byte{key.Public(), public}, nil)
		if err != nil {
			return
		}

		s, _ := masks.Begin([]allreduce.Vector{allreduce.Of([]float32{1, -2}), allreduce.Of([]float64{3})})
		for range 5 {
			if words, ok := s.Send(); ok {
				copy(words.Bytes(), answer)
				_ = s.Receive()
			}
		}
		if !s.Done() {
			t.Error("the sum has more than five messages")
		}
	})
}

func FuzzNarrow(f *testing.F) {
	f.Add([]byte("three words."), uint8(3))
	f.Add([]byte("seven b"), uint8(2))

	f.Fuzz(func(t *testing.T, b []byte, n uint8) {
		_ = narrow{}.Decode(allreduce.Of(make([]uint32, n)), b)

		words, got := make([]uint32, len(b)/4), make([]uint32, len(b)/4)
		copy(allreduce.Of(words).Bytes(), b)
		err := narrow{}.Decode(allreduce.Of(got), narrow{}.AppendTo(nil, allreduce.Of(words)))
		if err != nil || !slices.EqualFunc(got, words, func(a, b uint32) bool { return a == b%(1<<narrowBits) }) {
			t.Errorf("%x comes back as %x: %v", words, got, err)
		}
	})
}
