package session

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// A load test finds the links that cannot carry as much as a ring has sent before it broke. Each peer dials a further link
// to the peers that it sends to, and fills it. These links are not part of the ring, so the failure of one affects no other.
// Meanwhile the peers exchange their findings over the ring, which also proves that both ends of a failed link are alive.

const (
	// testLane tells these links from those of a ring, and from those for the state.
	testLane = 98
	// testFrameBytes is small enough for a link to send all frames on one connection.
	testFrameBytes = 16 << 10
	// testRound is the pause between two exchanges of findings.
	testRound = 250 * time.Millisecond
)

// ErrBrokenLinks rejects a ring that has just opened, so that the next view lacks one end of each broken link.
var ErrBrokenLinks = errors.New("elastic: links of the ring keep breaking")

// A finding is a peer's contribution to one round of a load test.
type finding struct {
	// IsBusy is set while this peer waits for more bytes.
	IsBusy bool `json:"busy,omitempty"`
	// Failures are those since the last round.
	Failures []failure `json:"failures,omitempty"`
}

// TestLinks carries out a review. If it returns ErrBrokenLinks, o.Broken has those of this peer. silence is how long the run
// lets a peer be silent.
func (h *History) TestLinks(ctx context.Context, c Collectives, o *Opening, review Review, silence time.Duration) error {
	if review.bytes == 0 && len(review.suspects) == 0 {
		return nil
	}

	t := &loadTest{o: o, review: review, patience: max(o.Patience, 2*silence), failed: map[[2]string]string{}}
	if err := t.run(ctx, c); err != nil {
		return err
	}
	// The other end of a failed link may have died after its last finding.
	if err := c.Barrier(ctx); err != nil {
		return err
	}
	h.dueBytes = 0

	// Remember the links that must be tested again, and blame those of this peer.
	found := map[string]suspect{}
	for ends, cause := range t.failed {
		found[o.pair(ends[0], ends[1])] = suspect{Bytes: t.size(ends[0], ends[1])}
		if own := slices.Index(ends[:], o.self); own >= 0 {
			o.blame(ends[1-own], cause)
		}
	}
	h.suspect(found)

	isBarred := false
	for hosts, s := range review.suspects {
		if _, hasFailed := found[hosts]; !hasFailed && s.Bar == "" {
			delete(h.suspects, hosts)
		}
		if s.Bar != "" && o.hasPair(hosts) {
			isBarred = true
			o.blameHosts(hosts, s.Bar)
		}
	}
	if len(found) == 0 && !isBarred {
		return nil
	}

	// No peer may ask for the next view before all can name their links in the vote.
	h.forgetBreaks()
	if err := c.Barrier(ctx); err != nil {
		return err
	}
	return ErrBrokenLinks
}

// A loadTest is this peer's part of one.
type loadTest struct {
	o      *Opening
	review Review
	// patience is how long a link may deliver nothing.
	patience time.Duration

	// failed has the cause for each link that any peer has reported, by its ends in alphabetical order.
	failed  map[[2]string]string
	inflows []*inflow

	mu     sync.Mutex // guards unsent
	unsent []failure
}

// An inflow is a link on which this peer receives.
type inflow struct {
	peer string
	// signs counts everything that has arrived, and bytes the data among that.
	signs, bytes atomic.Uint64

	// lastSigns is signs in the last round, and idleRounds the number of rounds in which it has not grown.
	lastSigns  uint64
	idleRounds int
}

// size returns the number of bytes that the link between two peers must carry, or 0 if it is not tested.
func (t *loadTest) size(from, to string) uint64 {
	hosts := t.o.pair(from, to)
	if s := t.review.suspects[hosts]; hosts != "" && s.Bar == "" {
		return max(t.review.bytes, s.Bytes)
	}
	return 0
}

// run tests the links, and fills t.failed.
func (t *loadTest) run(ctx context.Context, c Collectives) error {
	// The last ring may have had more links than this one has so far, such as shortcuts.
	self := t.o.self
	targets := t.o.dialedPeers()
	if before := t.review.before; before != nil {
		maps.Copy(targets, before.dialedPeers())
	}
	maps.DeleteFunc(targets, func(peer string, _ bool) bool { return t.size(self, peer) == 0 })
	all, err := exchange(ctx, c, slices.Collect(maps.Keys(targets)))
	if err != nil {
		return err
	}

	// All links stay open until the end, so that no end takes an orderly close for a failure.
	var links sync.WaitGroup
	defer links.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for peer := range targets {
		links.Go(func() { t.use(ctx, peer, t.o.Transport.Dial, func(l ring.Link) error { return t.send(l, peer) }) })
	}
	for rank, peer := range t.o.ids {
		if slices.Contains(all[rank], self) {
			in := &inflow{peer: peer}
			t.inflows = append(t.inflows, in)
			links.Go(func() { t.use(ctx, peer, t.o.Transport.Accept, in.receive) })
		}
	}

	for {
		isBusy, err := t.round(ctx, c)
		if !isBusy || err != nil {
			return err
		}
		select {
		case <-time.After(testRound):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// use opens a link, works on it until it fails or ctx ends, and records the failure.
func (t *loadTest) use(ctx context.Context, peer string, open func(context.Context, ring.Edge) (ring.Link, error), work func(ring.Link) error) {
	link, err := open(ctx, ring.Edge{Self: t.o.self, Peer: peer, Epoch: t.o.view, Lane: testLane})
	if err == nil {
		defer link.Close()
		defer context.AfterFunc(ctx, func() { link.Close() })()
		err = work(link)
	}
	t.fail(failureOf(peer, err))
}

func (t *loadTest) fail(f failure) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unsent = append(t.unsent, f)
}

// send fills a link, and then waits for its failure.
func (t *loadTest) send(link ring.Link, peer string) error {
	body := make([]byte, min(testFrameBytes, t.o.Limits().FrameBytes))
	rand.Read(body) // which never fails; a tunnel could compress zeros
	header := ring.Header{Kind: ring.Data, Epoch: t.o.view, Length: uint32(len(body))}

	size := t.size(t.o.self, peer)
	for sent := uint64(0); sent < size; sent += uint64(len(body)) {
		if err := link.Send(header, body); err != nil {
			return err
		}
	}

	for {
		if _, err := link.Next(); err != nil {
			return err
		}
	}
}

// receive reads a link until it fails.
func (in *inflow) receive(link ring.Link) error {
	buffer := make([]byte, testFrameBytes)
	for {
		if _, err := link.Next(); err != nil {
			return err
		}

		for {
			in.signs.Add(1)
			n, err := link.Read(buffer)
			in.bytes.Add(uint64(n))
			if err == io.EOF {
				break
			}
			if err != nil {
				return err
			}
		}
	}
}

// round exchanges the findings, and reports whether any peer is still busy.
func (t *loadTest) round(ctx context.Context, c Collectives) (isBusy bool, err error) {
	var mine finding
	for _, in := range t.inflows {
		mine.IsBusy = t.awaits(in) || mine.IsBusy
	}
	t.mu.Lock()
	mine.Failures = t.unsent
	t.unsent = nil
	t.mu.Unlock()

	all, err := exchange(ctx, c, mine)
	for rank, found := range all {
		isBusy = isBusy || found.IsBusy
		for _, f := range found.Failures {
			ends := endsOf(t.o.ids[rank], f.Peer)
			if t.failed[ends] == "" && t.size(ends[0], ends[1]) > 0 {
				t.failed[ends] = f.Cause
			}
		}
	}
	return isBusy, err
}

// awaits reports whether more bytes are due on a link, and records a failure if they are overdue. It counts rounds instead
// of time: a busy host or a congested line slows these down too.
func (t *loadTest) awaits(in *inflow) bool {
	bytes := in.bytes.Load()
	if bytes >= t.size(in.peer, t.o.self) || t.failed[endsOf(in.peer, t.o.self)] != "" {
		return false
	}

	in.idleRounds++
	if signs := in.signs.Load(); signs != in.lastSigns {
		in.lastSigns = signs
		in.idleRounds = 0
	}
	if time.Duration(in.idleRounds)*testRound >= t.patience {
		t.fail(failure{Peer: in.peer, Cause: fmt.Sprintf("nothing arrives after the first %d kB of a connection", bytes/1000)})
	}
	return true
}

func endsOf(a, b string) [2]string { return [2]string{min(a, b), max(a, b)} }
