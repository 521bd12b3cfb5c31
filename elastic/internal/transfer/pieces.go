package transfer

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/zeebo/xxh3"
)

// This file cuts a saved state into hashed pieces (cutter, manifest) and reassembles it (partial). With pieces
// a state can come from several peers at once, each piece is verified on arrival, and the receiver keeps what
// it has when a sender dies.

// PieceBytes is the size of every piece but the last.
const PieceBytes = 1 << 20

// maxPieces bounds the memory that a manifest takes: states up to 1 TiB.
const maxPieces = 1 << 20

// A manifest is the size of a saved state and the hashes of its pieces. Equal sums mean equal states.
type manifest struct {
	bytes  int64
	hashes []uint64 // xxHash3 of each piece
	anchor int64    // see Anchor; only a hint, so the sum leaves it out
}

// piecesIn returns how many pieces a state has.
func piecesIn(bytes int64) int {
	n := bytes / PieceBytes
	if bytes%PieceBytes > 0 {
		n++
	}
	return int(n)
}

// size returns the bytes in a piece: only the last one is shorter.
func (m manifest) size(piece int) int {
	return int(min(m.bytes-int64(piece)*PieceBytes, PieceBytes))
}

// encode returns the hashes in wire format.
func (m manifest) encode() []byte {
	b := make([]byte, 0, 8*len(m.hashes)+8)
	for _, h := range m.hashes {
		b = binary.LittleEndian.AppendUint64(b, h)
	}
	return b
}

// sum returns the hash that identifies the state.
func (m manifest) sum() uint64 {
	return xxh3.Hash(binary.LittleEndian.AppendUint64(m.encode(), uint64(m.bytes)))
}

// parseManifest is the inverse of encode. It checks the result against the state's size and sum.
func parseManifest(b []byte, bytes int64, sum uint64) (manifest, error) {
	m := manifest{bytes: bytes}
	for ; len(b) >= 8; b = b[8:] {
		m.hashes = append(m.hashes, binary.LittleEndian.Uint64(b))
	}
	if len(b) > 0 || bytes < 0 || len(m.hashes) != piecesIn(bytes) {
		return manifest{}, fmt.Errorf("elastic: %d hashes and %d bytes describe a state of %d bytes, which has %d pieces", len(m.hashes), len(b), bytes, piecesIn(bytes))
	}
	if got := m.sum(); got != sum {
		return manifest{}, fmt.Errorf("elastic: the description of a state arrived with checksum %#x, expected %#x", got, sum)
	}
	return m, nil
}

// A receiver gets each piece of a state as it is saved. It may keep b if it returns true.
type receiver func(piece int, hash uint64, b []byte) bool

// A cutter is a writer that cuts a state into pieces and hashes them. It holds one piece at a time.
type cutter struct {
	m    manifest
	take receiver // may be nil
	buf  []byte
}

func (c *cutter) Write(b []byte) (int, error) {
	n := len(b)
	for len(b) > 0 {
		if c.buf == nil {
			c.buf = make([]byte, 0, PieceBytes)
		}
		k := min(len(b), PieceBytes-len(c.buf))
		c.buf = append(c.buf, b[:k]...)
		if b = b[k:]; len(c.buf) == PieceBytes {
			c.cut()
		}
	}
	return n, nil
}

func (c *cutter) cut() {
	h := xxh3.Hash(c.buf)
	i := len(c.m.hashes)
	c.m.hashes = append(c.m.hashes, h)
	c.m.bytes += int64(len(c.buf))
	if c.take != nil && c.take(i, h, c.buf) {
		c.buf = nil
		return
	}
	c.buf = c.buf[:0]
}

// close ends the last piece.
func (c *cutter) close() manifest {
	if len(c.buf) > 0 {
		c.cut()
	}
	c.buf = nil
	return c.m
}

// A partial is a state of which some pieces have arrived. It outlives generations, so no piece is sent twice.
type partial struct {
	manifest
	pieces  [][]byte // nil: missing
	missing int
}

func newPartial(m manifest) *partial {
	return &partial{manifest: m, pieces: make([][]byte, len(m.hashes)), missing: len(m.hashes)}
}

// accept verifies a piece and keeps it.
func (p *partial) accept(i int, b []byte) error {
	if len(b) != p.size(i) || xxh3.Hash(b) != p.hashes[i] {
		return fmt.Errorf("elastic: piece %d of %d, of %d bytes, is damaged", i, len(p.pieces), len(b))
	}
	p.keep(i, b)
	return nil
}

// wants reports whether a piece with such a hash is missing.
func (p *partial) wants(i int, hash uint64) bool {
	return i < len(p.hashes) && p.hashes[i] == hash && p.pieces[i] == nil
}

func (p *partial) keep(i int, b []byte) {
	if p.pieces[i] == nil {
		p.pieces[i] = b
		p.missing--
	}
}

// reuse keeps a piece of another state if it equals the missing piece i, and reports whether it does.
func (p *partial) reuse(i int, hash uint64, b []byte) bool {
	same := b != nil && p.wants(i, hash) && len(b) == p.size(i)
	if same {
		p.keep(i, b)
	}
	return same
}

// A bitmap has one bit for each piece.
type bitmap []byte

func (b bitmap) has(piece int) bool { return piece/8 < len(b) && b[piece/8]>>(piece%8)&1 == 1 }

// missingBitmap returns one bit for each piece that is missing.
func (p *partial) missingBitmap() []byte {
	b := make([]byte, (len(p.pieces)+7)/8)
	for i, piece := range p.pieces {
		if piece == nil {
			b[i/8] |= 1 << (i % 8)
		}
	}
	return b
}

// reader returns a reader of the complete state. Each piece can be garbage-collected once it is read.
func (p *partial) reader() io.Reader {
	r := &pieceReader{p.pieces}
	p.pieces = nil
	return r
}

// A pieceReader reads pieces one after the other.
type pieceReader struct{ left [][]byte }

func (r *pieceReader) Read(b []byte) (int, error) {
	if len(r.left) == 0 {
		return 0, io.EOF
	}
	return copy(b, r.Lend(len(b))), nil
}

// Lend is Read without a copy. A state.Decoder uses it, so that a needer does not hold the state twice.
func (r *pieceReader) Lend(n int) []byte {
	if len(r.left) == 0 {
		return nil
	}

	piece := r.left[0]
	if n < len(piece) {
		r.left[0] = piece[n:]
		return piece[:n:n]
	}
	r.left[0] = nil
	r.left = r.left[1:]
	return piece
}
