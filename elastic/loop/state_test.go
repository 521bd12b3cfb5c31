package loop

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
)

// Nobody is a group for programs that only save and load.
type nobody struct{}

func (nobody) Alloc(int) []byte   { return nil }
func (nobody) Free([]byte)        {}
func (nobody) Warn(string)        {}
func (nobody) Accumulating() bool { return false }
func (nobody) Early() (*allreduce.Comm, elastic.Weights, bool) {
	return nil, elastic.Weights{}, false
}
func (nobody) Commit(context.Context, func(*allreduce.Comm, elastic.Weights) error, func() error) (bool, error) {
	return false, nil
}

// A keeper has one of everything that a Trainer can keep.
type keeper struct {
	*adapter.Adapter
	w     []float32
	b     []float64
	steps int
	rates struct{ Low, High float64 }
	rng   *rand.PCG
}

func newKeeper(tb testing.TB, seed uint64) *keeper {
	tb.Helper()
	k := &keeper{w: make([]float32, 6), b: make([]float64, 2), steps: int(seed), rng: rand.NewPCG(seed, 1)}
	k.w[0], k.b[1], k.rates.High = float32(seed), float64(seed), float64(seed)
	t := &Trainer{run: &run{}, model: newModel()}
	t.Param("w", k.w, make([]float32, 6), 2, 3)
	t.Param64("b", k.b, make([]float64, 2))
	t.Keep("steps", &k.steps)
	t.Keep("rates", &k.rates)
	t.Keep("rng", k.rng)
	t.Keep("w again", k.w)
	if t.err != nil {
		tb.Fatal(t.err)
	}
	k.Adapter = t.model.adapt(nobody{}, nil, nil)
	return k
}

func (k *keeper) saved(tb testing.TB) []byte {
	tb.Helper()
	var b bytes.Buffer
	if err := k.Save(&b); err != nil {
		tb.Fatal(err)
	}
	return b.Bytes()
}

// What one program saves another one goes on from, to the random generator.
func TestStateGoesOn(t *testing.T) {
	a, b := newKeeper(t, 7), newKeeper(t, 8)
	if err := b.Load(bytes.NewReader(a.saved(t))); err != nil {
		t.Fatal(err)
	}
	if b.w[0] != 7 || b.b[1] != 7 || b.steps != 7 || b.rates.High != 7 || b.rng.Uint64() != a.rng.Uint64() {
		t.Errorf("loaded %+v, want %+v", b, a)
	}
}

// Bytes come from checkpoints and other peers: whatever they are, they are taken over whole or refused.
func FuzzLoad(f *testing.F) {
	good := newKeeper(f, 7).saved(f)
	good = good[:len(good)-4]
	f.Add(good)
	f.Add(good[:len(good)/2])
	f.Add([]byte("RRST"))
	f.Fuzz(func(t *testing.T, b []byte) {
		b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))) // or nothing gets far
		k := newKeeper(t, 8)
		before := k.saved(t)
		switch err := k.Load(bytes.NewReader(b)); {
		case err == nil:
			if after := k.saved(t); !bytes.Equal(after, b[:len(after)]) {
				t.Errorf("loaded %x, and saves %x", b, after)
			}
		case !errors.Is(err, ErrState):
			t.Errorf("error %v, want %v", err, ErrState)
		case !bytes.Equal(k.saved(t), before):
			t.Errorf("%v, but something has changed", err)
		}
	})
}
