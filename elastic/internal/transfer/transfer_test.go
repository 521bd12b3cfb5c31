package transfer

import (
	"bytes"
	"math"
	"slices"
	"testing"
)

// All peers know who gives the state to whom, and no donor has more to do than others.
func TestDonors(t *testing.T) {
	for _, n := range []int{2, 4, 5, 12, 13, 64, 100} {
		for needers := 1; needers < n; needers++ {
			p := Plan{Needs: make([]bool, n)}
			for i := range needers {
				p.Needs[(3+i*5)%n] = true // some twice, if 5 divides n
			}
			load := make([]int, n)
			need, have := p.sides()
			for _, r := range need {
				some := p.donors(r)
				for i, d := range some {
					if i < Donors {
						load[d]++
					}
					if slices.Contains(some[:i], d) || p.Needs[d] || !p.servedBy(d).Needs[r] {
						t.Fatalf("%d of %d: rank %d turns to %v; rank %d serves %v", needers, n, r, some, d, p.servedBy(d).Needs)
					}
				}
			}
			least, most := n, 0
			for _, d := range have {
				least, most = min(least, load[d]), max(most, load[d])
			}
			if most > least+1 {
				t.Errorf("%d of %d need the state: a donor serves between %d and %d", needers, n, least, most)
			}
		}
	}
}

// A small state, and one that many lack, goes round the ring.
func TestWays(t *testing.T) {
	for _, tt := range []struct {
		peers, needers int
		pieces         int64
		ring           bool
	}{{64, 1, 1, true}, {64, 1, 100, false}, {64, 32, 100, true}, {64, 21, 100, false}, {2, 1, 100, true}, {4, 1, smallState, true}, {4, 1, smallState + 1, false}} {
		p := Plan{Needs: make([]bool, tt.peers), Bytes: tt.pieces * PieceBytes}
		for r := range tt.needers {
			p.Needs[tt.peers-1-r] = true
		}
		if got := p.viaRing(); got != tt.ring {
			t.Errorf("%d pieces for %d of %d: round the ring %v, want %v", tt.pieces, tt.needers, tt.peers, got, tt.ring)
		}
	}
}

// The same state has the same manifest, however it is written, and every byte
// counts.
//
// Promise: state transfer.
func TestManifest(t *testing.T) {
	b := make([]byte, 2*PieceBytes+77)
	for i := range b {
		b[i] = byte(i * 7)
	}
	cut := func(b []byte, most int) manifest {
		c := cutter{}
		for part := range slices.Chunk(b, most) {
			c.Write(part)
		}
		return c.close()
	}
	m := cut(b, len(b))
	if len(m.hashes) != 3 || m.bytes != int64(len(b)) || m.size(2) != 77 {
		t.Fatalf("%d pieces, %d bytes, the last of %d; want 3, %d, 77", len(m.hashes), m.bytes, m.size(2), len(b))
	}
	if other := cut(b, 1000); other.sum() != m.sum() {
		t.Errorf("written in parts of 1000: sum %#x, want %#x", other.sum(), m.sum())
	}
	for _, i := range []int{0, PieceBytes, len(b) - 1} {
		b[i] ^= 1
		if cut(b, len(b)).sum() == m.sum() {
			t.Errorf("byte %d does not count", i)
		}
		b[i] ^= 1
	}
	if cut(b[:len(b)-1], len(b)).sum() == m.sum() {
		t.Error("the length does not count")
	}
	p, err := parseManifest(m.encode(), m.bytes, m.sum())
	if err != nil || p.sum() != m.sum() {
		t.Errorf("parsed: %v, %v", p, err)
	}
}

// What others say about a state is checked before memory is taken for it.
//
// A manifest has at most 8 MiB.
//
// Promise: hostile traffic.
func TestManifestsThatLie(t *testing.T) {
	m := manifest{bytes: 3 * PieceBytes, hashes: []uint64{1, 2, 3}}
	for name, tt := range map[string]struct {
		b     []byte
		bytes int64
		sum   uint64
	}{
		"another sum":     {m.encode(), m.bytes, m.sum() + 1},
		"fewer hashes":    {m.encode()[:16], m.bytes, m.sum()},
		"half a hash":     {m.encode()[:20], m.bytes, m.sum()},
		"fewer bytes":     {m.encode(), m.bytes - PieceBytes, m.sum()},
		"negative length": {nil, -1, m.sum()},
	} {
		if _, err := parseManifest(tt.b, tt.bytes, tt.sum); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func TestSalvage(t *testing.T) {
	old := newPartial(manifest{bytes: 2*PieceBytes + 5, hashes: []uint64{1, 2, 3}})
	old.keep(0, make([]byte, PieceBytes))
	old.keep(2, make([]byte, 5))
	p := newPartial(manifest{bytes: 3 * PieceBytes, hashes: []uint64{1, 2, 3}})
	for i, b := range old.pieces {
		if kept := p.reuse(i, old.hashes[i], b); kept != (i == 0) {
			t.Errorf("piece %d is kept: %t", i, kept)
		}
	}
	if p.pieces[0] == nil || p.pieces[1] != nil || p.pieces[2] != nil || p.missing != 2 {
		t.Errorf("%d pieces missing, the first %v; want only the first, for the last has another length", p.missing, p.pieces[0] != nil)
	}
	if lacks := p.missingBitmap(); !slices.Equal(lacks, []byte{0b110}) {
		t.Errorf("lacks %b, want 110", lacks)
	}
	if err := p.accept(1, make([]byte, PieceBytes)); err == nil {
		t.Error("a piece with another hash was accepted")
	}
}

// FuzzManifest: what describes a state has as many pieces as the state.
//
// Promise: hostile traffic.
func FuzzManifest(f *testing.F) {
	m := manifest{bytes: PieceBytes + 5, hashes: []uint64{1, 2}}
	f.Add(m.encode(), m.bytes, m.sum())
	f.Add([]byte{}, int64(1)<<62, uint64(0))
	f.Add([]byte{}, int64(math.MaxInt64), uint64(0))
	f.Fuzz(func(t *testing.T, b []byte, size int64, sum uint64) {
		if n := piecesIn(size); size >= 0 && n < 0 {
			t.Fatalf("%d bytes are in %d pieces", size, n)
		}
		m, err := parseManifest(b, size, sum)
		if err != nil {
			return
		}
		total := int64(0)
		for i := range m.hashes {
			total += int64(m.size(i))
		}
		if total != size || !bytes.Equal(m.encode(), b) {
			t.Fatalf("pieces of a state of %d bytes have %d", size, total)
		}
	})
}
