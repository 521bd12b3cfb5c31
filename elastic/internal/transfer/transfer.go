// Package transfer sends the training state from the peers that have it (donors) to those that lack it (needers).
//
// Each peer has a [Mover]. At the start of a generation it describes its own state, the peers agree on a [Plan],
// and all call Move. The state is sent in pieces of 1 MiB, checked against a manifest: the list of their hashes.
//
// Training waits for the transfer: every step changes every parameter, so a state that was fetched ahead would be
// stale. Over direct links, n bytes take n / min(Σd, r) with donors of rates d and a needer of rate r.
//
// The hashes are xxHash3. They reveal a damaged piece, which is then fetched from another donor, but they are no
// signatures: peers that know the secret are trusted.
package transfer

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// A Group is the peers of one view, and how they reach each other.
type Group struct {
	Comm  *allreduce.Comm
	Links ring.Transport // for direct links
	Peers []string       // their IDs, by rank
	View  uint64         // its number
}

// A Plan specifies who has the state and who needs it. It is the same on all peers.
type Plan struct {
	Source  int    // rank whose state is the group's
	Needs   []bool // ranks whose state is not that one
	Sum     uint64 // hash of the source's state, from Describe
	Bytes   int64  // its size
	ViaRing bool   // a direct link has failed somewhere, or all peers are on one host
}

// A Mover is one peer's side of transfers. It keeps received pieces from one attempt to the next.
type Mover struct {
	Save   func(w io.Writer) error // writes this peer's state; equal states must give equal bytes
	Load   func(r io.Reader) error // loads all that it reads, or fails and changes nothing
	Logger *zap.Logger

	// Silence is how long the run lets a peer be silent. A donor is waited for at least that long.
	Silence time.Duration

	own     manifest // of this peer's state, when it was described
	partial *partial // the group's state, as far as it has arrived; may be nil
	noLinks bool     // a direct link has failed

	received atomic.Uint64 // see ReceivedPieces
}

// ReceivedPieces returns how many missing pieces have arrived in all calls of Move. Any goroutine may call it.
func (m *Mover) ReceivedPieces() uint64 { return m.received.Load() }

// Describe returns the hash and the size of this peer's state. viaRing is true if this peer has failed to get a
// state over direct links.
func (m *Mover) Describe() (sum uint64, bytes int64, viaRing bool, err error) {
	m.own, err = m.scan(nil)
	return m.own.sum(), m.own.bytes, m.noLinks, err
}

// DescribedBytes returns the size from the last call of Describe.
func (m *Mover) DescribedBytes() int64 { return m.own.bytes }

// scan saves this peer's state, hands each piece to take, and returns the manifest.
func (m *Mover) scan(take receiver) (manifest, error) {
	c := cutter{take: take}
	if err := m.Save(&c); err != nil {
		return manifest{}, err
	}
	return c.close(), nil
}

// scanAgain is scan for a donor, whose state must still have the size that it has described.
func (m *Mover) scanAgain(want manifest, take receiver) error {
	saved, err := m.scan(take)
	if err == nil && saved.bytes != want.bytes {
		return fmt.Errorf("elastic: the state has %d bytes, and had %d when it was described: it changes while it is saved", saved.bytes, want.bytes)
	}
	return err
}

// Move sends the state from the donors to the needers, in one of two ways, depending on the plan. A small state,
// or one that many peers lack, is broadcast round the ring. Otherwise each needer fetches it from a few donors
// over direct links, with spare donors for those that fail. If no donor can be reached, the next generation
// broadcasts the state.
//
//	donors   serve: save as the pieces are asked for ………………………… barrier
//	needers  reuse what is here ─ fetch from a few at once ─ barrier ─ load
//
// No peer's state changes before all peers have all pieces. If the ring breaks meanwhile, a needer keeps the
// pieces that it has verified.
func (m *Mover) Move(ctx context.Context, g Group, p Plan) error {
	want, err := m.broadcastManifest(ctx, g, p)
	if err != nil {
		return err
	}
	needs := p.Needs[g.Comm.Rank()]
	if needs {
		if err := m.resumePartial(want); err != nil {
			return err
		}
		have, lacked := m.partial, m.partial.missing
		defer func() { m.received.Add(uint64(lacked - have.missing)) }()
	}
	lacks, err := m.gatherLacks(ctx, g, p, want)
	if err != nil {
		return err
	}

	move := m.moveDirect
	if p.viaRing() {
		move = m.broadcastPieces
	}
	if err := move(ctx, g, p, want, lacks); err != nil {
		return err
	}
	if !needs {
		return nil
	}
	have := m.partial
	m.partial, m.noLinks = nil, false
	return m.Load(have.reader())
}

const (
	smallState   = 4 // pieces; up to this size a broadcast is faster than opening links
	manyNeedPart = 3 // if more than a third of the peers need it, the ring carries less than direct links would
	Donors       = 4 // how many donors a needer fetches from at a time
	spareDonors  = 4 // further donors that replace those that fail
)

// viaRing reports whether the state goes round the ring.
func (p Plan) viaRing() bool {
	needers, _ := p.sides()
	return p.ViaRing || piecesIn(p.Bytes) <= smallState || manyNeedPart*len(needers) > len(p.Needs)
}

// sides returns the ranks that need the state, and the ranks that have it.
func (p Plan) sides() (needers, donors []int) {
	for r, needs := range p.Needs {
		if needs {
			needers = append(needers, r)
		} else {
			donors = append(donors, r)
		}
	}
	return needers, donors
}

// donors returns the ranks from which a needer fetches the state, followed by their spares. Donors are assigned
// round-robin, so that their loads differ by at most one needer.
func (p Plan) donors(needer int) []int {
	needers, all := p.sides()
	first := Donors * slices.Index(needers, needer)
	some := make([]int, min(Donors+spareDonors, len(all)))
	for i := range some {
		some[i] = all[(first+i)%len(all)]
	}
	return some
}

// servedBy returns a copy of the plan whose Needs has only the needers that may fetch from this donor.
func (p Plan) servedBy(donor int) Plan {
	needers, all := p.sides()
	at := slices.Index(all, donor)
	p.Needs = make([]bool, len(p.Needs))
	for i, r := range needers {
		after := (at - Donors*i%len(all) + len(all)) % len(all)
		p.Needs[r] = after < Donors+spareDonors
	}
	return p
}

// broadcastManifest sends the source's manifest round the ring.
func (m *Mover) broadcastManifest(ctx context.Context, g Group, p Plan) (manifest, error) {
	n := piecesIn(p.Bytes)
	if p.Bytes < 0 || n > maxPieces {
		return manifest{}, fmt.Errorf("elastic: %s has a state of %d bytes, but at most %d pieces of %d bytes can be transferred", g.Peers[p.Source], p.Bytes, maxPieces, PieceBytes)
	}
	b := make([]byte, 8*n+8)
	if g.Comm.Rank() == p.Source {
		copy(b, m.own.encode())
		binary.LittleEndian.PutUint64(b[8*n:], uint64(m.own.anchor))
	}

	if err := g.Comm.Broadcast(ctx, allreduce.Of(b), p.Source); err != nil {
		return manifest{}, err
	}

	want, err := parseManifest(b[:8*n], p.Bytes, p.Sum)
	want.anchor = int64(min(binary.LittleEndian.Uint64(b[8*n:]), uint64(p.Bytes)))
	return want, err
}

// resumePartial fills m.partial with the pieces that are here already: those that arrived in an earlier
// generation, and those of this peer's own state that do not differ, such as frozen parameters.
func (m *Mover) resumePartial(want manifest) error {
	old := m.partial
	if old != nil && old.sum() == want.sum() {
		return nil
	}
	have := newPartial(want)
	m.partial = have
	if old != nil {
		for i, b := range old.pieces {
			have.reuse(i, old.hashes[i], b)
		}
	}
	if err := m.reuseShifted(have); err != nil {
		return err
	}

	same := false
	for i, h := range m.own.hashes {
		same = same || have.wants(i, h)
	}
	if !same {
		return nil
	}
	_, err := m.scan(have.reuse)
	return err
}

// gatherLacks returns the pieces that any peer lacks. For a small state that is not worth a collective, and it returns all.
func (m *Mover) gatherLacks(ctx context.Context, g Group, p Plan, want manifest) (bitmap, error) {
	lacks := newPartial(want).missingBitmap()
	if len(want.hashes) <= smallState {
		return lacks, nil
	}

	var mine []byte
	if p.Needs[g.Comm.Rank()] {
		mine = m.partial.missingBitmap()
	}
	all, err := g.Comm.Gather(ctx, mine)
	if err != nil {
		return nil, err
	}

	existing := slices.Clone(lacks)
	clear(lacks)
	for _, theirs := range all {
		for i := range min(len(lacks), len(theirs)) {
			lacks[i] |= theirs[i] & existing[i]
		}
	}
	return lacks, nil
}

// moveDirect moves the state over direct links. A donor saves its state at the pace of the needers; see window.
func (m *Mover) moveDirect(ctx context.Context, g Group, p Plan, want manifest, lacks bitmap) error {
	if p.Needs[g.Comm.Rank()] {
		if err := m.fetch(ctx, g, p); err != nil {
			return err
		}
		return g.Comm.Barrier(ctx)
	}

	w := newWindow(lacks, max(fetchSilent, m.Silence))
	stop := serve(ctx, g, p.servedBy(g.Comm.Rank()), w)
	defer stop()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	all := make(chan error, 1)
	go func() {
		all <- g.Comm.Barrier(ctx)
		cancel()
	}()

	err := w.fill(ctx, func(take receiver) error { return m.scanAgain(want, take) })
	if err != nil {
		cancel()
	}
	return cmp.Or(err, <-all)
}

// inFlight is how many pieces go round the ring at a time.
const inFlight = 4

// broadcastPieces broadcasts the pieces that any peer lacks round the ring.
func (m *Mover) broadcastPieces(ctx context.Context, g Group, p Plan, want manifest, lacks bitmap) error {
	c := ringTransfer{m: m, g: g, p: p, want: want}
	var err error
	if g.Comm.Rank() == p.Source {
		err = c.sendOwn(ctx, lacks)
	} else {
		for i := 0; i < len(want.hashes) && err == nil; i++ {
			if lacks.has(i) {
				err = c.send(ctx, i, nil)
			}
		}
	}
	err = cmp.Or(err, c.drain(ctx))

	if p.Needs[g.Comm.Rank()] {
		m.Logger.Debug("received round the ring", zap.Int("pieces", c.received))
	}
	return err
}

// A ringTransfer is a pipeline of broadcasts, one for each piece.
type ringTransfer struct {
	m       *Mover
	g       Group
	p       Plan
	want    manifest
	pending []piece
	spare   [][]byte // buffers to reuse, on a peer that does not need the state

	received int // pieces, on a peer that does
}

type piece struct {
	index int
	body  []byte
	work  *allreduce.Work
}

// sendOwn sends each piece as soon as it is saved, so that the source holds no copy of its state.
func (c *ringTransfer) sendOwn(ctx context.Context, lacks bitmap) error {
	var sendErr error
	err := c.m.scanAgain(c.want, func(i int, _ uint64, b []byte) bool {
		if sendErr == nil && lacks.has(i) && len(b) == c.want.size(i) {
			sendErr = c.send(ctx, i, b)
		}
		return false
	})
	return cmp.Or(err, sendErr)
}

// send starts the broadcast of piece i, whose contents only the source passes. If the pipeline is full, it first waits
// for the oldest piece.
func (c *ringTransfer) send(ctx context.Context, i int, contents []byte) error {
	if len(c.pending) == inFlight {
		if err := c.receive(ctx); err != nil {
			return err
		}
	}

	body := c.buffer(i)
	copy(body, contents)
	c.pending = append(c.pending, piece{i, body, c.g.Comm.StartBroadcast(allreduce.Of(body), c.p.Source)})
	return nil
}

// buffer returns memory for piece i.
func (c *ringTransfer) buffer(i int) []byte {
	if n := len(c.spare); n > 0 {
		b := c.spare[n-1]
		c.spare = c.spare[:n-1]
		return b[:c.want.size(i)] // earlier pieces are never shorter
	}
	return make([]byte, c.want.size(i))
}

// receive waits for the oldest piece.
func (c *ringTransfer) receive(ctx context.Context) error {
	p := c.pending[0]
	c.pending = c.pending[1:]
	if err := p.work.Wait(ctx); err != nil {
		return err
	}
	if !c.p.Needs[c.g.Comm.Rank()] {
		c.spare = append(c.spare, p.body)
		return nil
	}
	c.received++
	return c.m.partial.accept(p.index, p.body)
}

// drain waits for all pieces: until then their memory belongs to the Comm.
func (c *ringTransfer) drain(ctx context.Context) error {
	var first error
	for len(c.pending) > 0 {
		if err := c.receive(ctx); err != nil && first == nil {
			first = err
		}
	}
	if first != nil && ctx.Err() == nil {
		c.m.Logger.Debug("state round the ring", zap.Error(first))
	}
	return first
}
