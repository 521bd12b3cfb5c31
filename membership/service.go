package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
)

// Services: named byte streams between members, multiplexed on the gossip port. One member calls
// Listen with a name, and others Dial it by peer ID and name, even if it is behind a NAT.

// Dial opens a stream to a service of another member: directly if possible, else through a relay,
// whose ID is returned as via. Both ends have proved that they belong to the run, and the other end
// has the requested ID. The stream is not encrypted, and a relay can read and alter it; see [TLS].
func (n *Node) Dial(ctx context.Context, peer, service string) (c net.Conn, via string, err error) {
	if service == "" || len(service) > maxService {
		return nil, "", fmt.Errorf("membership: the service name has %d bytes, expected 1 to %d", len(service), maxService)
	}
	addr, ok := n.addrOf(peer)
	if !ok || peer == n.cfg.ID {
		return nil, "", fmt.Errorf("membership: dial %s: the peer is in no view, and gossip has no address for it", peer)
	}
	s, w, err := n.gossip.port.relay.Dial(ctx, addr, hello.Service)
	if err != nil {
		return nil, "", fmt.Errorf("membership: dial %s at %s: %w", peer, addr, err)
	}
	if w.ID != peer {
		err = fmt.Errorf("a different peer, %q, answers there", w.ID)
	} else {
		err = requestService(ctx, s, service)
	}
	if err != nil {
		s.Close()
		return nil, "", fmt.Errorf("membership: dial %s of %s at %s: %w", service, peer, addr, err)
	}
	return s, s.Via, nil
}

// Listen accepts the streams that other members open to the named service. Dial may return before
// its stream is accepted. A service has one listener at a time. Streams at both ends have the method
// Way() (via string, back bool): via is the ID of the relay, if any, and back reports that the
// listening peer dialed back because it cannot be dialed.
func (n *Node) Listen(service string) (net.Listener, error) {
	if service == "" || len(service) > maxService {
		return nil, fmt.Errorf("membership: the service name has %d bytes, expected 1 to %d", len(service), maxService)
	}
	l := n.gossip.port.listenTo(service)
	if l == nil {
		return nil, fmt.Errorf("membership: there is a listener for service %q already", service)
	}
	return l, nil
}

// maxService bounds the name of a service.
const maxService = 64

// ErrNoService reports that a member does not listen to a service; it may later.
var ErrNoService = errors.New("membership: the peer has no listener for that service")

// addrOf returns a peer's address from the newest view, or else from gossip.
func (n *Node) addrOf(peer string) (string, bool) {
	n.mu.Lock()
	v := n.newest
	n.mu.Unlock()
	for _, p := range v.Members() {
		if p.ID == peer {
			return p.Addr, true
		}
	}
	n.gossip.mu.Lock()
	defer n.gossip.mu.Unlock()
	addr, ok := n.gossip.known[peer]
	return addr, ok
}

// Observed returns the source address that other hosts see on this peer's packets, and whether
// they can reach the peer.
func (n *Node) Observed() (addr netip.AddrPort, reachable bool) {
	return n.gossip.port.relay.Observed()
}

// STUN returns the addresses of members that answer STUN on their gossip port.
func (n *Node) STUN() []string { return n.gossip.port.relay.STUN() }

// UseTunnels lets a peer that can only dial outwards keep a tunnel to each other such peer, up to 16.
// Gossip, votes and streams take the tunnel, and so need no relay. open returns a reliable byte stream
// to a peer that is encrypted, and authenticated at both ends. It is called at both: with dial set at
// one, while the other waits for that until ctx ends. Close must end a Read or Write that waits.
func (n *Node) UseTunnels(open func(ctx context.Context, peer string, dial bool) (io.ReadWriteCloser, error)) {
	n.gossip.port.relay.Tunnels.Use(open)
}

// Tunnel asks for a tunnel to any peer of the view, as that peer must too, and reports whether it works.
// If it does not and is not expected to soon, the error says why.
func (n *Node) Tunnel(peer string) (works bool, err error) {
	return n.gossip.port.relay.Tunnels.Want(peer)
}

// A service stream begins with the service's name and the relay's ID, each prefixed with a length
// byte. The answer is one of these bytes.
const (
	serviceHere = 1
	noService   = 0
)

func requestService(ctx context.Context, s *relay.Stream, service string) error {
	answer := make([]byte, 1)
	err := hello.Within(ctx, s, func() error {
		if _, err := s.Write(handshake.AppendName(handshake.AppendName(nil, service), s.Via)); err != nil {
			return err
		}
		_, err := io.ReadFull(s, answer)
		return err
	})
	if err == nil && answer[0] != serviceHere {
		return ErrNoService
	}
	return err
}

// serveService hands a stream to the listener of the service that it names, and returns when it is
// closed.
func (p *port) serveService(conn *relay.Stream) {
	conn.SetDeadline(time.Now().Add(helloTimeout))
	name, err := readName(conn)
	if err == nil {
		conn.Via, err = readName(conn)
	}
	if err != nil {
		return
	}
	l := p.listenerOf(name)
	if l == nil {
		conn.Write([]byte{noService})
		return
	}
	if _, err := conn.Write([]byte{serviceHere}); err == nil {
		l.take(conn)
	}
}

// readName reads a length-prefixed string.
func readName(r io.Reader) (string, error) {
	size := make([]byte, 1)
	if _, err := io.ReadFull(r, size); err != nil {
		return "", err
	}
	word := make([]byte, size[0])
	_, err := io.ReadFull(r, word)
	return string(word), err
}

// A serviceListener takes the streams to one service.
type serviceListener struct {
	port    *port
	name    string
	streams chan *relay.Stream // unbuffered, so that a stream always has an owner
	ctx     context.Context    // ends with Close, or with the peer
	end     context.CancelFunc
}

// listenTo registers a listener, or returns nil if the service already has one.
func (p *port) listenTo(service string) *serviceListener {
	ctx, cancel := context.WithCancel(p.ctx)
	l := &serviceListener{p, service, make(chan *relay.Stream), ctx, cancel}
	if _, taken := p.services.LoadOrStore(service, l); taken {
		cancel()
		return nil
	}
	return l
}

// listenerOf returns the listener of a service; nil: there is none.
func (p *port) listenerOf(service string) *serviceListener {
	l, _ := p.services.Load(service)
	found, _ := l.(*serviceListener)
	return found
}

// take hands a stream to Accept, and returns when it is closed.
func (l *serviceListener) take(s *relay.Stream) {
	s.SetDeadline(time.Time{})
	select {
	case l.streams <- s:
		s.Wait()
	case <-l.ctx.Done():
	}
}

// Accept implements [net.Listener].
func (l *serviceListener) Accept() (net.Conn, error) {
	select {
	case s := <-l.streams:
		return s, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements [net.Listener]. Accepted streams stay open.
func (l *serviceListener) Close() error {
	l.port.services.CompareAndDelete(l.name, l)
	l.end()
	return nil
}

// Addr implements [net.Listener].
func (l *serviceListener) Addr() net.Addr { return l.port.listener.Addr() }
