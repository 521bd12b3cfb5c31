package rtc

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// link is a ring.Link over one data channel, with credit-based flow control (window.go). One
// goroutine, readLoop, moves incoming messages into a queue, from which Next and Read take them.
//
// A frame is one binary message with header and body; a body longer than frameBytes continues in
// the following binary messages. Text messages are control messages:
//
//	 0             1                               5
//	+-------------+-------------------------------+
//	| 'C': credit | bytes taken, little-endian    |
//	+-------------+-------------------------------+
//	| 'F': fin    |  no frame comes after this; the sender reads no more
//	+-------------+
type link struct {
	edge  ring.Edge
	conn  *conn
	ch    channel
	in    *queue
	out   *window
	frame []byte // buffer of Send
	body  []byte // the unread part of the current message
	rest  int    // bytes of the current body that are in later messages
	shut  func() // closes conn, in the background
	once  sync.Once

	linger time.Duration
	rtt    time.Duration

	ended  chan struct{} // closed when the other side has closed, or is lost
	ending sync.Once     // closes ended
	wg     sync.WaitGroup
}

// linger bounds how long a closed link tries to deliver the frames that Send has accepted.
const linger = 2 * time.Second

const (
	controlCredit = 'C'
	controlFin    = 'F'
)

func (t *Transport) newLink(c *conn, ch channel, e ring.Edge) *link {
	rtt := c.roundTrip()
	l := &link{
		rtt:   rtt,
		edge:  e,
		conn:  c,
		ch:    ch,
		in:    newQueue(),
		out:   newWindow(rtt, c.data),
		ended: make(chan struct{}),

		linger: t.linger,
	}
	l.shut = func() {
		t.closeLater(func() {
			l.sendFin()
			t.shut(c, e)
			l.wg.Wait()
		})
	}
	c.data.OnBufferedAmountLow(l.out.wake)
	if pair, err := c.pc.SCTP().Transport().ICETransport().GetSelectedCandidatePair(); err == nil {
		t.cfg.Logger.Debug("link open", zap.String("peer", e.Peer), zap.Uint64("epoch", e.Epoch), zap.Int("lane", e.Lane),
			zap.Stringer("over", pair), zap.Duration("round trip", rtt))
	}
	l.wg.Go(l.readLoop)
	l.wg.Go(func() { l.watch(t.peer(e.Peer)) })
	return l
}

// Path describes the pair of addresses that the link uses.
func (l *link) Path() string { return l.conn.path() }

// RTT implements [ring.Distant].
func (l *link) RTT() time.Duration { return l.rtt }

// Send implements ring.Link.
func (l *link) Send(h ring.Header, body []byte) error {
	if len(body) > ring.MaxBody {
		return fmt.Errorf("rtc: body of %d bytes, at most %d", len(body), ring.MaxBody)
	}
	first := body[:min(len(body), frameBytes)]
	l.frame = append(h.AppendTo(l.frame[:0]), first...)
	err := l.write(l.frame)
	for body = body[len(first):]; err == nil && len(body) > 0; {
		part := body[:min(len(body), frameBytes)]
		body = body[len(part):]
		err = l.write(part)
	}
	return err
}

// write sends one binary message.
func (l *link) write(msg []byte) error {
	if err := l.out.take(len(msg)); err != nil {
		return err
	}
	if _, err := l.ch.WriteDataChannel(msg, false); err != nil {
		l.end(fmt.Errorf("send: %w", err))
		return l.out.ended() // the first error of the link
	}
	return nil
}

// Next implements ring.Link.
func (l *link) Next() (ring.Header, error) {
	for l.rest > 0 { // skip the rest of the previous body
		if err := l.nextPart(); err != nil {
			return ring.Header{}, err
		}
	}
	l.body = nil
	msg, err := l.take()
	if err != nil {
		return ring.Header{}, err
	}
	h, err := ring.ParseHeader(msg)
	if err == nil && min(int(h.Length), frameBytes) != len(msg)-ring.HeaderBytes {
		err = fmt.Errorf("%w: length %d in a message of %d bytes", ring.ErrFrame, h.Length, len(msg))
	}
	if err != nil {
		return ring.Header{}, l.wrap(err)
	}
	l.body = msg[ring.HeaderBytes:]
	l.rest = int(h.Length) - len(l.body)
	return h, nil
}

// take waits for the next binary message, and sends credit back when enough has accumulated.
func (l *link) take() ([]byte, error) {
	msg, credit, err := l.in.take()
	if err == nil && credit > 0 {
		// If the write fails, readLoop sees the error too.
		_, _ = l.ch.WriteDataChannel(binary.LittleEndian.AppendUint32([]byte{controlCredit}, uint32(credit)), true)
	}
	return msg, err
}

// nextPart waits for the next message of the current body.
func (l *link) nextPart() error {
	msg, err := l.take()
	if err == nil && len(msg) != min(l.rest, frameBytes) {
		err = l.wrap(fmt.Errorf("%w: %d bytes of a body that lacks %d", ring.ErrFrame, len(msg), l.rest))
	}
	if err != nil {
		return err
	}
	l.body = msg
	l.rest -= len(msg)
	return nil
}

// Read implements ring.Link.
func (l *link) Read(p []byte) (int, error) {
	if err := l.in.isClosed(); err != nil {
		return 0, err
	}
	if len(l.body) == 0 && l.rest == 0 {
		return 0, io.EOF
	}
	if len(l.body) == 0 {
		if err := l.nextPart(); err != nil {
			return 0, err
		}
	}
	n := copy(p, l.body)
	l.body = l.body[n:]
	return n, nil
}

// Close implements ring.Link.
func (l *link) Close() error {
	l.once.Do(func() {
		err := l.wrap(net.ErrClosed)
		l.in.close(err)
		l.out.end(err)
		l.shut()
	})
	return nil
}

// sendFin sends fin and waits until all messages are acknowledged, the other side
// has gone, or l.linger has elapsed.
func (l *link) sendFin() {
	arrived := make(chan struct{}, 1)
	l.conn.data.SetBufferedAmountLowThreshold(0)
	l.conn.data.OnBufferedAmountLow(func() {
		select {
		case arrived <- struct{}{}:
		default:
		}
	})
	if _, err := l.ch.WriteDataChannel([]byte{controlFin}, true); err != nil {
		return
	}
	patience := time.NewTimer(l.linger)
	defer patience.Stop()
	for l.conn.data.BufferedAmount() > 0 {
		select {
		case <-arrived:
		case <-l.ended:
			return
		case <-patience.C:
			return
		}
	}
}

// readLoop reads the channel until it ends, so that control messages and the end of the
// link are noticed even while nobody reads frames.
func (l *link) readLoop() {
	buf := make([]byte, messageBytes+1) // one more, to detect an oversized message
	for {
		n, text, err := l.ch.ReadDataChannel(buf)
		if errors.Is(err, io.EOF) {
			err = fmt.Errorf("connection closed by the peer: %w", io.ErrUnexpectedEOF)
		}
		if err != nil {
			l.end(err)
			return
		}
		if text {
			err = l.control(buf[:n])
		} else if !l.in.put(bytes.Clone(buf[:n])) {
			err = fmt.Errorf("%d bytes more than there was credit for", n)
		}
		if err != nil {
			l.end(err)
		}
	}
}

// control acts on a control message. Its error ends the link.
func (l *link) control(msg []byte) error {
	switch {
	case len(msg) == 5 && msg[0] == controlCredit:
		n := binary.LittleEndian.Uint32(msg[1:])
		if n > creditBytes || !l.out.give(int(n)) {
			return fmt.Errorf("credit of %d bytes, more than was sent", n)
		}
		return nil
	case len(msg) == 1 && msg[0] == controlFin:
		return fmt.Errorf("closed by the peer: %w", io.EOF)
	}
	return fmt.Errorf("control message %.20q", msg)
}

// watch ends the link when ICE fails or the peer is declared dead.
func (l *link) watch(peer context.Context) {
	select {
	case <-l.conn.failed:
		l.end(errors.New("connection lost"))
	case <-peer.Done():
		l.end(errDead)
	case <-l.ended:
	}
}

// end fails the link with err. Queued frames can still be read. Sending fails first, so
// that no Send succeeds after a reader has seen the error.
func (l *link) end(err error) {
	err = l.wrap(err)
	l.out.end(err)
	l.in.end(err)
	l.ending.Do(func() { close(l.ended) })
}

func (l *link) wrap(err error) error {
	return fmt.Errorf("rtc: link of %s with %s, epoch %d, lane %d: %w", l.edge.Self, l.edge.Peer, l.edge.Epoch, l.edge.Lane, err)
}

// queue holds the messages that arrived and were not read yet.
type queue struct {
	mu     sync.Mutex
	cond   sync.Cond
	msgs   [][]byte
	bytes  int   // in msgs
	owed   int   // taken, and not returned as credit yet
	closed error // this side has closed: nothing more is to be read
	ended  error // the other side has closed: nothing comes after msgs
}

func newQueue() *queue {
	q := new(queue)
	q.cond.L = &q.mu
	return q
}

// put appends msg. It reports false if its sender had no credit for it.
func (q *queue) put(msg []byte) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.bytes+q.owed+len(msg) > creditBytes {
		return false
	}
	if q.closed == nil && q.ended == nil {
		q.msgs = append(q.msgs, msg)
		q.bytes += len(msg)
		q.cond.Signal()
	}
	return true
}

// take waits for a message. The caller must send a nonzero credit to the peer.
func (q *queue) take() (msg []byte, credit int, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.closed == nil && len(q.msgs) == 0 && q.ended == nil {
		q.cond.Wait()
	}
	switch {
	case q.closed != nil:
		return nil, 0, q.closed
	case len(q.msgs) == 0:
		return nil, 0, q.ended
	}
	msg, q.msgs[0] = q.msgs[0], nil
	q.msgs = q.msgs[1:]
	q.bytes -= len(msg)
	q.owed += len(msg)
	if q.owed >= returnBytes {
		credit, q.owed = q.owed, 0
	}
	return msg, credit, nil
}

// end makes take return err once the queue is empty.
func (q *queue) end(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ended == nil {
		q.ended = err
	}
	q.cond.Broadcast()
}

// close discards the queue and makes take return err at once.
func (q *queue) close(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed == nil {
		q.closed = err
	}
	q.msgs, q.bytes = nil, 0
	q.cond.Broadcast()
}

// isClosed returns the error that close set.
func (q *queue) isClosed() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.closed
}
