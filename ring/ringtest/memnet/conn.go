package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"syscall"
	"time"
)

// A conn is one end of a connection. Its buffer is unbounded, so writes never block.
type conn struct {
	host          *Host
	in, out       *pipe
	local, remote net.Addr
	isReset       bool // this end has received a reset; Net.mu guards it
}

// A pipe is one direction of a connection. Net.mu guards it.
type pipe struct {
	net *Net
	way way

	// unsent has the segments that a fault holds back, and sent those that are on their way or have arrived.
	unsent, sent []segment
	// carried counts the bytes that have been put on their way.
	carried int

	writerClosed bool
	readerClosed bool
	deadline     time.Time     // of the reader; zero: none
	changed      chan struct{} // closed when the reader should look again; nil: no reader waits
}

// A segment is the data of one write. Without data it is the end of the stream.
type segment struct {
	data    []byte
	arrival time.Time
}

// connect returns the two ends of a new connection. It is called with mu held.
func (n *Net) connect(dialer, acceptor *Host) (dialed, accepted *conn) {
	out := &pipe{net: n, way: way{dialer.addr, acceptor.addr}}
	back := &pipe{net: n, way: out.way.back()}
	dialed = &conn{host: dialer, in: back, out: out}
	accepted = &conn{host: acceptor, in: out, out: back}
	dialer.conns[dialed] = true
	acceptor.conns[accepted] = false
	return dialed, accepted
}

func (c *conn) LocalAddr() net.Addr              { return c.local }
func (c *conn) RemoteAddr() net.Addr             { return c.remote }
func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }

func (c *conn) SetReadDeadline(t time.Time) error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	c.in.deadline = t
	c.in.wake()
	return nil
}

func (c *conn) Write(b []byte) (int, error) {
	n := c.host.net
	n.mu.Lock()
	defer n.mu.Unlock()

	switch {
	case c.out.writerClosed:
		return 0, net.ErrClosed
	case c.isReset || n.resets(c.out, len(b)):
		c.isReset = true
		c.in.wake()
		return 0, syscall.ECONNRESET
	case c.out.readerClosed && !n.isCut(c.out.way):
		return 0, syscall.EPIPE
	case len(b) > 0:
		c.out.send(bytes.Clone(b))
	}
	return len(b), nil
}

func (c *conn) CloseWrite() error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	c.closeWrite()
	return nil
}

func (c *conn) closeWrite() {
	if !c.out.writerClosed && !c.isReset {
		c.out.send(nil)
	}
	c.out.writerClosed = true
}

func (c *conn) Close() error {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	c.close()
	return nil
}

func (c *conn) close() {
	delete(c.host.conns, c)
	c.in.readerClosed = true
	c.in.wake()
	c.closeWrite()
}

func (c *conn) Read(b []byte) (int, error) {
	mu := &c.host.net.mu
	mu.Lock()
	defer mu.Unlock()

	p := c.in
	for {
		now := time.Now()
		switch {
		case p.readerClosed:
			return 0, net.ErrClosed
		case c.isReset:
			return 0, syscall.ECONNRESET
		case !p.deadline.IsZero() && !now.Before(p.deadline):
			return 0, os.ErrDeadlineExceeded
		case len(p.sent) > 0 && !now.Before(p.sent[0].arrival):
			return p.take(b)
		}

		changed, due := p.nextChange()
		mu.Unlock()
		select {
		case <-changed:
		case <-due:
		}
		mu.Lock()
	}
}

// take reads from the first segment.
func (p *pipe) take(b []byte) (int, error) {
	first := &p.sent[0]
	if first.data == nil {
		return 0, io.EOF
	}

	n := copy(b, first.data)
	if first.data = first.data[n:]; len(first.data) == 0 {
		p.sent = p.sent[1:]
	}
	return n, nil
}

// nextChange returns the channels on which the reader waits. due is nil without a deadline or a segment on its way.
func (p *pipe) nextChange() (changed <-chan struct{}, due <-chan time.Time) {
	if p.changed == nil {
		p.changed = make(chan struct{})
	}

	until := p.deadline
	if len(p.sent) > 0 && (until.IsZero() || p.sent[0].arrival.Before(until)) {
		until = p.sent[0].arrival
	}
	if until.IsZero() {
		return p.changed, nil
	}
	return p.changed, time.After(time.Until(until))
}

func (p *pipe) wake() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

func (p *pipe) send(data []byte) {
	p.unsent = append(p.unsent, segment{data: data})
	p.transmit()
}

// transmit puts the segments on their way, up to the first one that a fault drops. TCP repeats that one until the fault
// heals.
func (p *pipe) transmit() {
	n := p.net
	for len(p.unsent) > 0 {
		next := p.unsent[0]
		if n.holdsBack(p, next.data) {
			n.stuck[p] = true
			return
		}

		next.arrival = time.Now().Add(n.Latency)
		p.carried += len(next.data)
		p.sent = append(p.sent, next)
		p.unsent = p.unsent[1:]
		p.wake()
	}
	delete(n.stuck, p)
}
