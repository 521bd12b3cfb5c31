package rtc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// Opening a link: the dialer sends an offer through the Signaler, the acceptor answers, and both wait
// for the connection. An edge names the link (two peers, epoch, lane); a session is one attempt to open
// it. The signalInbox routes incoming messages to the Dial or Accept that waits for them.

// Dial implements ring.Transport: it sends an offer, and waits for the answer and then for the
// connection. It fails at once if e.Peer cannot be signalled, or is in a later epoch than e.Epoch.
func (t *Transport) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	ctx, end, err := t.begin(ctx, e)
	if err != nil {
		return nil, err
	}
	defer end()
	t.enterView(e.Epoch)
	m := message{Kind: kindOffer, Session: newSession(), edge: edge{e.Self, e.Peer, e.Epoch, e.Lane}}
	l, err := t.dial(ctx, e, m)
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx) // more specific than the Signaler's error
		}
		return nil, fmt.Errorf("rtc: dial %s: %w", m.edge, err)
	}
	return l, nil
}

func (t *Transport) dial(ctx context.Context, e ring.Edge, m message) (ring.Link, error) {
	return t.attempt(e, m, func(l *link, inbox <-chan message) error {
		m.Key = l.conn.publicKey
		var err error
		if m.SDP, err = l.conn.offer(ctx); err != nil {
			return err
		}
		if err := t.cfg.Signal.Send(ctx, e.Peer, m.encode()); err != nil {
			return err
		}
		d, err := awaitAnswer(ctx, inbox)
		if err != nil {
			return err
		}
		if err := l.conn.setRemote(d); err != nil {
			return fmt.Errorf("rtc: answer received: %w", err)
		}
		return t.await(ctx, l, d, inbox, nil)
	})
}

func awaitAnswer(ctx context.Context, inbox <-chan message) (description, error) {
	select {
	case m := <-inbox:
		if m.Kind == kindEnd {
			return description{}, refused(m)
		}
		return parseDescription(m)
	case <-ctx.Done():
		return description{}, context.Cause(ctx)
	}
}

// Accept implements ring.Transport. After a failed offer it waits for the next one; if ctx
// ends first, the error includes the last failure.
func (t *Transport) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	ctx, end, err := t.begin(ctx, e)
	if err != nil {
		return nil, err
	}
	defer end()
	t.enterView(e.Epoch)
	name := edge{e.Peer, e.Self, e.Epoch, e.Lane}
	l, err := t.accept(ctx, e, name)
	if err != nil {
		return nil, fmt.Errorf("rtc: accept %s: %w", name, err)
	}
	return l, nil
}

func (t *Transport) accept(ctx context.Context, e ring.Edge, name edge) (ring.Link, error) {
	offers := t.inbox.accept(name)
	if offers == nil {
		return nil, errors.New("rtc: this link is being accepted already")
	}
	defer t.inbox.unaccept(name)
	var last error
	for {
		select {
		case m := <-offers:
			l, err := t.answerOffer(ctx, e, m, offers)
			if err == nil {
				return l, nil
			}
			if ctx.Err() == nil {
				last = err
			}
			t.cfg.Logger.Debug("offer failed", zap.Stringer("edge", name), zap.Error(err))
		case <-ctx.Done():
			if last != nil {
				return nil, fmt.Errorf("%w; the last offer: %w", context.Cause(ctx), last)
			}
			return nil, context.Cause(ctx)
		}
	}
}

// answerOffer answers offer m, and gives up when a newer offer arrives: the dialer has
// abandoned m then.
func (t *Transport) answerOffer(ctx context.Context, e ring.Edge, m message, newer <-chan message) (ring.Link, error) {
	d, err := parseDescription(m)
	if err != nil {
		t.endSession(e.Peer, m, err.Error())
		return nil, err
	}
	return t.attempt(e, m, func(l *link, inbox <-chan message) error {
		a := message{Kind: kindAnswer, Session: m.Session, edge: m.edge, Key: l.conn.publicKey}
		if a.SDP, err = l.conn.answer(ctx, d); err != nil {
			return err
		}
		if err := t.cfg.Signal.Send(ctx, e.Peer, a.encode()); err != nil {
			return err
		}
		return t.await(ctx, l, d, inbox, newer)
	})
}

// attempt runs open on a new link, with the inbox of m's session. If open fails, the
// connection is closed and the other side told. Else the session lasts as long as the link, since the
// other side may still give up.
func (t *Transport) attempt(e ring.Edge, m message, open func(*link, <-chan message) error) (ring.Link, error) {
	s := session{m.edge, m.Session}
	inbox := t.inbox.open(s)
	c, err := t.newConn()
	if err == nil {
		l := newLink(c, e)
		if err = open(l, inbox); err == nil {
			t.openLink(l, s, inbox)
			return l, nil
		}
		t.closeLater(func() { t.shut(l) })
	}
	t.inbox.shut(s)
	if !errors.Is(err, errRefused) {
		t.endSession(e.Peer, m, err.Error())
	}
	return nil, err
}

// connectTime bounds ICE's search for a path and the DTLS handshake.
const connectTime = 30 * time.Second

// await waits until a packet of the other side shows that both ends have a link, or the attempt has failed.
func (t *Transport) await(ctx context.Context, l *link, d description, inbox <-chan message, newer <-chan message) error {
	patience := time.NewTimer(connectTime)
	defer patience.Stop()
	c := l.conn
	for started := c.track.started; ; {
		select {
		case <-started:
			// DTLS has compared the fingerprints already; check again, since all security rests on it.
			if sum, _ := c.certificate(); sum != d.fingerprint {
				return c.failure(d.fingerprint)
			}
			l.start()
			started = nil
		case <-l.heard:
			return nil
		case <-c.failed:
			return c.failure(d.fingerprint)
		case <-patience.C:
			return c.failure(d.fingerprint)
		case m := <-inbox:
			return refused(m)
		case m := <-newer:
			t.inbox.putBack(m)
			return errNewer
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

var (
	errRefused = errors.New("rtc: refused")
	errNewer   = errors.New("rtc: a newer offer has replaced this one")
)

func refused(m message) error { return fmt.Errorf("%w: %s", errRefused, m.Reason) }

// enterView records the current epoch and refuses the stored offers of earlier ones.
func (t *Transport) enterView(epoch uint64) {
	for _, m := range t.inbox.enterView(epoch) {
		t.endSession(m.From, m, "epoch is over here")
	}
}

// shut closes the connection of l, and waits for the goroutines of both.
func (t *Transport) shut(l *link) {
	l.conn.sockets.expire(closeTime)
	if l.stream != nil { // it was started
		l.fail(net.ErrClosed)
		<-l.done
		if !l.hasConsent() {
			l.conn.sockets.expire(0) // not even DTLS may announce the end
		}
	}
	if err := l.conn.close(); err != nil {
		t.cfg.Logger.Debug("close connection", zap.Error(l.wrap(err)))
	}
	l.wg.Wait()
}

// maxEarly bounds the offers kept for an Accept that is still to come.
const maxEarly = 4 * maxLanes

// signalInbox hands messages to the Dial or Accept that they are for, and keeps
// offers that come before their Accept.
type signalInbox struct {
	mu       sync.Mutex
	newest   uint64                   // the latest epoch of this peer
	early    map[edge]message         // offers that came before their Accept
	waiting  map[edge]chan message    // Accepts; capacity 1, the newest offer
	sessions map[session]chan message // attempts under way, and open links; capacity 2: answer, end
}

// session names one attempt to open one link.
type session struct {
	edge
	id string
}

func newSignalInbox() *signalInbox {
	return &signalInbox{
		early:    make(map[edge]message),
		waiting:  make(map[edge]chan message),
		sessions: make(map[session]chan message),
	}
}

// enterView records the current epoch, and removes and returns the offers of earlier ones.
func (b *signalInbox) enterView(epoch uint64) (old []message) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.newest = max(b.newest, epoch)
	for e, m := range b.early {
		if e.Epoch < b.newest && e.Epoch != epoch {
			delete(b.early, e)
			old = append(old, m)
		}
	}
	return old
}

// accept returns a channel that always holds the newest offer for e, or nil if
// another Accept for e is pending.
func (b *signalInbox) accept(e edge) <-chan message {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting[e] != nil {
		return nil
	}
	offers := make(chan message, 1)
	if m, ok := b.early[e]; ok {
		delete(b.early, e)
		offers <- m
	}
	b.waiting[e] = offers
	return offers
}

// putBack returns an offer taken from accept's channel, unless a newer one is
// there now.
func (b *signalInbox) putBack(m message) {
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case b.waiting[m.edge] <- m:
	default:
	}
}

// unaccept ends accept. An offer that was not taken waits for the next Accept.
func (b *signalInbox) unaccept(e edge) {
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case m := <-b.waiting[e]:
		b.early[e] = m
	default:
	}
	delete(b.waiting, e)
}

// open returns a channel for the other side's messages in session s.
func (b *signalInbox) open(s session) <-chan message {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := make(chan message, 2)
	b.sessions[s] = c
	return c
}

func (b *signalInbox) shut(s session) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.sessions, s)
}

// put delivers m. If m is unwanted and its sender should be told, put returns the reason.
func (b *signalInbox) put(m message) (refusal string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if m.Kind == kindOffer {
		return b.putOffer(m)
	}
	if c := b.sessions[session{m.edge, m.Session}]; c != nil {
		select {
		case c <- m:
		default: // a correct peer sends no more than the channel holds
		}
		return ""
	}
	if m.Kind == kindAnswer {
		return "nobody dials in this session any more"
	}
	if b.early[m.edge].Session == m.Session {
		delete(b.early, m.edge)
	}
	return ""
}

func (b *signalInbox) putOffer(m message) (refusal string) {
	if b.sessions[session{m.edge, m.Session}] != nil {
		return "" // a duplicate of the offer that is being answered
	}
	if c := b.waiting[m.edge]; c != nil {
		select {
		case <-c: // an older offer
		default:
		}
		c <- m
		return ""
	}
	if m.Epoch < b.newest {
		return "epoch is over here"
	}
	if _, known := b.early[m.edge]; !known && len(b.early) >= maxEarly {
		return "too many offers are waiting here"
	}
	b.early[m.edge] = m
	return ""
}
