package sparse

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/allreduce/internal/simd"
	"github.com/ringrun/ringrun/allreduce/sparse/rowset"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A group is the communicators of all peers.
type group []*allreduce.Comm

// open returns a peer for each letter of places: its host or, in capitals, its site.
func open(t testing.TB, places string) group {
	g, net := make(group, len(places)), ringtest.NewNet(ringtest.Options{})
	var peers []string
	for i := range g {
		peers = append(peers, fmt.Sprint("p", i))
	}
	g.each(t, func(rank int) error {
		r, err := ring.Open(t.Context(), ring.Config{Self: peers[rank], Peers: peers, Epoch: 1, Transport: net.Transport(peers[rank])})
		if err != nil {
			return err
		}
		if g[rank] = allreduce.New(r, allreduce.Config{}); places == strings.ToUpper(places) {
			return g[rank].BySites(t.Context(), strings.Split(places, ""))
		}
		return g[rank].ByHosts(t.Context(), strings.Split(places, ""))
	})
	t.Cleanup(func() { g.each(t, func(rank int) error { g[rank].Close(); return nil }) })
	return g
}

func (g group) each(t testing.TB, f func(rank int) error) {
	t.Helper()
	var all sync.WaitGroup
	errs := make([]error, len(g))
	for rank := range g {
		all.Go(func() { errs[rank] = f(rank) })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// draw returns a vector in which a share of the rows is not zero. The order of additions shows in the sums of their
// elements. Some rows are the same on all peers: -0, or terms that cancel.
func draw[T float32 | float64](r *rand.Rand, rank, n, width int, share float64) []T {
	x := make([]T, n)
	for lo := 0; lo < n; lo += width {
		row, touched := x[lo:min(lo+width, n)], r.Float64() < share
		for i := range row {
			switch kind := lo / width % 50; {
			case kind == 0 && share > 0, kind == 1 && touched:
				row[i] = T(math.Copysign(0, -1))
			case kind == 2 && share > 0 && rank < 2:
				row[i] = T(1 - 2*rank)
			case touched:
				row[i] = T(r.NormFloat64() * math.Exp(3*r.NormFloat64()))
			}
		}
	}
	return x
}

// sum is one step of a training loop, in place.
func sum(t testing.TB, s *Summer, c *allreduce.Comm, step uint64, v *Vector, x allreduce.Vector, by float64) error {
	s.Begin(c, step)
	v.Take(x)
	s.Look(v)
	if err := s.Sum(t.Context(), []*Vector{v}, by); err != nil {
		return err
	}
	if s.Keep(); v.ByRows() {
		v.Store(x)
		return nil
	}
	return c.StartInto(x, x, allreduce.Sum, by).Wait(t.Context())
}

func TestBitsOfTheAllReduce(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, places := range []string{"ab", "abc", "abcde", "aabb", "abab", "aaabbbccc", "abccba", "aaabbc", "abbbb", "AB", "ABC", "AABBCC", "ABBBC"} {
		t.Run(places, func(t *testing.T) {
			g := open(t, places)
			for seed, n := range []int{1, 5, 1000, 70001, 300003} {
				sameBits[float32](t, g, uint64(seed), n)
				sameBits[float64](t, g, uint64(seed+100), n/2+1)
			}
		})
	}
}

func sameBits[T float32 | float64](t *testing.T, g group, seed uint64, n int) {
	r := rand.New(rand.NewPCG(seed, uint64(len(g))))
	width, start, by := []int{1, 7, 16, 5000}[r.IntN(4)], r.IntN(min(n, 40)), 1/float64(1+r.IntN(7))
	g.each(t, func(rank int) error {
		r := rand.New(rand.NewPCG(seed, uint64(100+rank)))
		x := draw[T](r, rank, n, width, []float64{0.6, 1, 0.1, 0.02, 0}[(int(seed)+rank)%(3+int(seed)%3)])
		want := allreduce.Of(slices.Clone(x))
		if err := g[rank].StartInto(want, want, allreduce.Sum, by).Wait(t.Context()); err != nil {
			return err
		}
		v := &Vector{Dense: want}
		v.Cut(0, start, -3, 8)
		v.Cut(start, n, 0, width)
		if err := sum(t, &Summer{Mode: Always}, g[rank], 0, v, allreduce.Of(x), by); err != nil {
			return err
		}
		if !v.ByRows() || !bytes.Equal(allreduce.Of(x).Bytes(), want.Bytes()) {
			return fmt.Errorf("seed %d, %d %v in rows of %d: the sum of rank %d differs, by rows: %t", seed, n, want.Type(), width, rank, v.ByRows())
		}
		return nil
	})
}

// The way follows the counts: at once to an all-reduce, and back to rows with the next estimate.
func TestChoice(t *testing.T) {
	const rows, width = 20000, 16
	g := open(t, "abcd")
	g.each(t, func(rank int) error {
		var counts Counts
		s, r := &Summer{Mode: Auto, Kept: func(n Counts) { counts = n }}, rand.New(rand.NewPCG(1, uint64(rank)))
		v := &Vector{Dense: allreduce.Of(make([]float32, rows*width))}
		v.Cut(0, rows*width, 0, width)
		c := g[rank]
		for _, tt := range []struct {
			from, to     uint64
			share        float64
			held, byRows bool
			codec        allreduce.Codec
		}{
			{0, 2, 0.01, true, true, nil},
			{3, 3, 1, true, false, nil},
			{4, 5, 1, false, false, nil},
			{6, countEvery, 0.01, false, false, nil},
			{countEvery + 1, countEvery + 1, 0.25, true, true, nil},
			{40, 40, 1, true, false, nil},
			{42, 42, 0.01, true, true, nil},           // after a step that this peer has missed
			{43, 43, 0.25, true, false, codec.Int8{}}, // a quarter of the bytes
			{44, 44, 0.01, true, true, codec.Int8{}},  // on another communicator
		} {
			if tt.codec != nil {
				c = g[rank].With(tt.codec)
			}
			x := draw[float32](r, rank, rows*width, width, tt.share)
			for step := tt.from; step <= tt.to; step++ {
				s.Begin(c, step)
				held, before := s.Holds(v), c.Stats().Sent
				if err := sum(t, s, c, step, v, allreduce.Of(slices.Clone(x)), 1); err != nil {
					return err
				}
				if held != tt.held || v.ByRows() != tt.byRows {
					t.Errorf("step %d with %v of the rows: held %t, by rows %t", step, tt.share, held, v.ByRows())
				}
				if sent := c.Stats().Sent - before; v.ByRows() && (counts.Of != rows || counts.Summed < counts.Sent || sent > uint64(5*counts.Sent*(4*width+4))) {
					t.Errorf("step %d: %d bytes for %+v", step, sent, counts)
				}
			}
		}
		return nil
	})
}

// Rows are exact under a lossy codec.
func TestLossyCodec(t *testing.T) {
	g := open(t, "aabb")
	g.each(t, func(rank int) error {
		x := draw[float32](rand.New(rand.NewPCG(2, uint64(rank))), rank, 320000, 16, 0.02)
		want := allreduce.Of(slices.Clone(x))
		err := errors.Join(g[rank].AllReduce(t.Context(), want, allreduce.Sum), AllReduce(t.Context(), g[rank].With(codec.Int8{}), allreduce.Of(x), 16))
		if !bytes.Equal(allreduce.Of(x).Bytes(), want.Bytes()) {
			t.Errorf("rank %d has not the exact sum", rank)
		}
		return err
	})
}

func TestAllReduceOfOtherVectors(t *testing.T) {
	g := open(t, "abc")
	g.each(t, func(rank int) error {
		if err := AllReduce(t.Context(), g[rank], allreduce.Of([]int32{1}), 1); !errors.Is(err, allreduce.ErrType) {
			t.Errorf("integers: got %v", err)
		}
		for _, n := range []int{0, 3, 100001} {
			x := slices.Repeat([]float64{2}, n)
			if err := AllReduce(t.Context(), g[rank], allreduce.Of(x), 0); err != nil || !slices.Equal(x, slices.Repeat([]float64{6}, n)) {
				return fmt.Errorf("%d twos do not become sixes: %v", n, err)
			}
		}
		return nil
	})
}

// A peer that counts more rows than the table has is named, before any memory is taken for them.
func TestTooManyRows(t *testing.T) {
	g := open(t, "ab")
	g.each(t, func(rank int) error {
		if rank == 1 {
			return g[1].AllReduce(t.Context(), allreduce.Of([]int32{0, 5}), allreduce.Sum)
		}
		x := allreduce.Of(make([]float32, 64))
		v := &Vector{Dense: x}
		v.Cut(0, 64, 0, 16)
		if err := sum(t, &Summer{Mode: Always}, g[0], 0, v, x, 1); !errors.Is(err, ErrRows) || !strings.Contains(err.Error(), "rank 1 reported 5 rows, expected 0 to 4") {
			t.Errorf("got %v", err)
		}
		return nil
	})
}

// FuzzMerge gives a merger any numbers of rows. It refuses them, or sums each row once.
func FuzzMerge(f *testing.F) {
	f.Add([]byte{1, 0, 0, 0, 70, 0, 0, 0}, []byte{70, 0, 0, 0, 99, 0, 0, 0})
	f.Add([]byte{5, 0, 0, 0, 5, 0, 0, 0}, []byte{})
	f.Add([]byte{100, 0, 0, 0}, []byte{255, 255, 255, 255})
	f.Fuzz(func(t *testing.T, a, b []byte) {
		const rows, width = 100, 3
		set := rowset.New(rows, width, 4)
		table, terms, want := &Table{Rows: &set}, []term{{}, {}}, make([]float32, rows*width)
		for i, numbers := range [][]byte{a, b} {
			for ; len(numbers) >= 4; numbers = numbers[4:] {
				terms[i].numbers = append(terms[i].numbers, binary.LittleEndian.Uint32(numbers))
			}
			terms[i].values = allreduce.Of(slices.Repeat([]float32{1}, width*len(terms[i].numbers))).Bytes()
		}
		spans := []allreduce.Span{{Lo: 0, Hi: 211, Groups: [][]int{{1, 0}}}, {Lo: 211, Hi: rows * width, Groups: [][]int{{0}, {1}}}}
		if err := new(merger[float32]).sum(&simd.Float32, table, terms, spans, 1); err != nil {
			if !errors.Is(err, ErrRows) {
				t.Fatal(err)
			}
			return
		}
		for _, row := range slices.Concat(terms[0].numbers, terms[1].numbers) {
			for i := range width {
				want[int(row)*width+i]++
			}
		}
		got := make([]float32, len(want))
		if table.Store(allreduce.Of(got).Bytes()); !slices.Equal(got, want) {
			t.Errorf("rows %v and %v: %v", terms[0].numbers, terms[1].numbers, got)
		}
	})
}
