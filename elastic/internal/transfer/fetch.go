package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// Copying the training state, cut into pieces, over direct links beside the ring. A peer that needs the state
// (a needer) requests its missing pieces from a few peers that have it (donors) in parallel: see fetch. Each
// donor answers in order: see serve. Mover.moveDirect calls both.

const (
	AsksAhead   = 2               // outstanding requests per donor
	fetchOpen   = 4 * time.Second // timeout for opening a direct link, unless Mover.Silence is longer
	fetchSilent = 3 * time.Second // a donor that sends nothing for this long is dropped; likewise
)

// errNoDonor reports that the donors did not deliver all pieces. The next generation broadcasts the state round the ring.
var errNoDonor = errors.New("elastic: no peer that has the state could be reached directly")

// A fetch is one generation's attempt to complete a partial state. Each donor is asked for the lowest pieces
// that no other donor was asked for. At the end, outstanding pieces are requested from a second donor, so that
// one slow donor does not delay the transfer.
type fetch struct {
	g           Group
	dialTimeout time.Duration
	idleTimeout time.Duration

	mu   sync.Mutex // guards the fields below
	have *partial
	low  int           // no piece below is missing
	asks []int         // for each piece, how many donors were asked for it
	got  chan struct{} // closed when no piece is missing
}

// fetch gets the missing pieces from a few donors in parallel.
func (m *Mover) fetch(ctx context.Context, g Group, p Plan) error {
	f := &fetch{g: g, have: m.partial, asks: make([]int, len(m.partial.pieces)), got: make(chan struct{})}
	f.dialTimeout, f.idleTimeout = max(fetchOpen, m.Silence), max(fetchSilent, m.Silence)
	began, lacked := time.Now(), f.have.missing
	if lacked == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var donors sync.WaitGroup
	some := p.donors(g.Comm.Rank())
	next := make(chan int, len(some))
	for _, r := range some {
		next <- r
	}
	close(next)
	for range min(Donors, len(some)) {
		donors.Go(func() {
			for r := range next {
				peer := g.Peers[r]
				err := f.from(ctx, peer)
				if err == nil || ctx.Err() != nil {
					return
				}
				m.Logger.Warn("cannot fetch the state from a peer", zap.String("peer", peer), zap.Error(err))
				if time.Since(began) >= f.dialTimeout && f.lacks() == lacked {
					return // nothing came from any donor, so the spares would fail too
				}
			}
		})
	}
	gone := make(chan struct{})
	go func() {
		donors.Wait()
		close(gone)
	}()
	select {
	case <-f.got:
	case <-gone:
	case <-g.Comm.Done():
	}
	cancel()
	<-gone
	m.Logger.Debug("fetched", zap.Int("pieces", lacked-f.have.missing), zap.Int("missing", f.have.missing), zap.Duration("took", time.Since(began)))
	return m.fetchResult(g, f.have)
}

// lacks returns how many pieces are missing.
func (f *fetch) lacks() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.have.missing
}

// fetchResult returns the result of a fetch. If pieces are still missing, it breaks the ring so that the next
// generation sends the state round it.
func (m *Mover) fetchResult(g Group, have *partial) error {
	if have.missing == 0 {
		return nil
	}
	if err := g.Comm.Err(); err != nil {
		return err
	}
	m.noLinks = true
	g.Comm.Close()
	return fmt.Errorf("%w: %w, %d of %d pieces are missing", ring.ErrBroken, errNoDonor, have.missing, len(have.pieces))
}

// from gets pieces from one donor until none is missing.
func (f *fetch) from(ctx context.Context, donor string) error {
	dctx, cancel := context.WithTimeout(ctx, f.dialTimeout)
	link, err := f.g.Links.Dial(dctx, f.g.edge(donor))
	cancel()
	if err != nil {
		return err
	}
	defer link.Close()
	defer context.AfterFunc(ctx, func() { link.Close() })()
	alive := time.AfterFunc(f.idleTimeout, func() { link.Close() })
	defer alive.Stop()
	var asked []int
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, i := range asked {
			f.asks[i]--
		}
	}()
	for {
		for len(asked) < AsksAhead {
			i, ok := f.choose(asked)
			if !ok {
				break
			}
			asked = append(asked, i)
			if err := link.Send(ring.Header{Kind: ring.Data, Op: OpAsk, Epoch: f.g.View, Seq: uint32(i)}, nil); err != nil {
				return err
			}
		}
		if len(asked) == 0 {
			return nil
		}
		if err := f.receive(link, asked[0], alive); err != nil {
			return err
		}
		asked = asked[1:]
	}
}

// choose returns the missing piece that the fewest donors were asked for, at most one. It skips those in mine,
// this donor's outstanding requests.
func (f *fetch) choose(mine []int) (int, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for f.low < len(f.have.pieces) && f.have.pieces[f.low] != nil {
		f.low++
	}
	best := -1
	for i := f.low; i < len(f.have.pieces); i++ {
		if f.have.pieces[i] != nil || slices.Contains(mine, i) || f.asks[i] > 1 {
			continue
		}
		if best < 0 || f.asks[i] < f.asks[best] {
			best = i
		}
		if f.asks[i] == 0 {
			break
		}
	}
	if best < 0 {
		return 0, false
	}
	f.asks[best]++
	return best, true
}

// receive reads and verifies one piece. The size of the buffer comes from the manifest, not from the donor.
func (f *fetch) receive(l ring.Link, i int, alive *time.Timer) error {
	body := make([]byte, f.have.size(i))
	for at := 0; at < len(body); {
		h, err := nextMessage(l, func() { alive.Reset(f.idleTimeout) })
		if err != nil {
			return err
		}
		if h.Op != OpGive || h.Epoch != f.g.View || int(h.Seq) != i || h.Offset != uint64(at) ||
			h.Count != uint64(len(body)) || h.Length == 0 || int(h.Length) > len(body)-at {
			return fmt.Errorf("elastic: received %d of %d bytes at offset %d of state piece %d, expected offset %d of %d in piece %d",
				h.Length, h.Count, h.Offset, h.Seq, at, len(body), i)
		}
		part := body[at : at+int(h.Length)]
		for len(part) > 0 {
			n, err := l.Read(part)
			alive.Reset(f.idleTimeout)
			if err != nil && (err != io.EOF || n < len(part)) {
				return err
			}
			part = part[n:]
		}
		at += int(h.Length)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.have.missing == 0 {
		return nil
	}
	if err := f.have.accept(i, body); err != nil {
		return err
	}
	if f.have.missing == 0 {
		close(f.got)
	}
	return nil
}

// Lane is the lane number of direct links, which tells them from the links of a ring: no ring has so many lanes.
const Lane = 99

// The messages on a direct link, in the frame format of package ring:
//
//	Op      Seq     Offset          Count             body
//	ask     piece   –               –                 –
//	give    piece   bytes before    bytes in piece    some of the piece
//
// The needer asks; the donor answers in order.
const (
	OpAsk uint8 = iota + 1
	OpGive
)

// nextMessage returns the header of the next message. It calls arriving whenever the link reports that one is on its way.
func nextMessage(l ring.Link, arriving func()) (ring.Header, error) {
	for {
		h, err := l.Next()
		if err != nil || h.Kind != ring.Alive {
			return h, err
		}
		arriving()
	}
}

// serve lets every needer fetch pieces until stop is called.
func serve(ctx context.Context, g Group, p Plan, w *window) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	for r, peer := range g.Peers {
		if !p.Needs[r] {
			continue
		}
		running.Go(func() {
			link, err := g.Links.Accept(ctx, g.edge(peer))
			if err != nil {
				return // the needer reports the error
			}
			defer link.Close()
			defer context.AfterFunc(ctx, func() { link.Close() })()

			c := new(cursor)
			defer w.release(c)
			for answer(ctx, link, g, w, c) == nil {
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// edge names the direct link to a peer.
func (g Group) edge(peer string) ring.Edge {
	return ring.Edge{Self: g.Peers[g.Comm.Rank()], Peer: peer, Epoch: g.View, Lane: Lane}
}

// answer serves one request.
func answer(ctx context.Context, l ring.Link, g Group, w *window, c *cursor) error {
	h, err := nextMessage(l, func() {})
	if err != nil {
		return err
	}
	if h.Op != OpAsk || h.Epoch != g.View || h.Seq >= maxPieces || !w.lacks.has(int(h.Seq)) || h.Length > 0 {
		return fmt.Errorf("elastic: invalid request for state: op %d, epoch %d, piece %d", h.Op, h.Epoch, h.Seq)
	}

	// The piece may have to wait for a slower needer, and this one must not take the donor for dead meanwhile.
	body := w.get(ctx, c, int(h.Seq))
	for body == nil {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := l.Send(ring.Header{Kind: ring.Alive, Epoch: h.Epoch}, nil); err != nil {
			return err
		}
		body = w.get(ctx, c, int(h.Seq))
	}

	frame := g.Links.Limits().FrameBytes
	for at := 0; at < len(body); {
		part := body[at:min(at+frame, len(body))]
		err := l.Send(ring.Header{
			Kind: ring.Data, Op: OpGive, Epoch: h.Epoch, Seq: h.Seq,
			Offset: uint64(at), Count: uint64(len(body)), Length: uint32(len(part)),
		}, part)
		if err != nil {
			return err
		}
		at += len(part)
	}
	return nil
}
