package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"github.com/ringrun/ringrun/membership/strangers"
)

// A port is a peer's only network endpoint, a TCP listener and a UDP socket with the same port
// number, and implements memberlist's transport. Each stream begins with a handshake (the hello)
// that names its consumer: memberlist, a service, or the relay. All outgoing traffic goes through
// the relay.Network, which knows the route to each address.
//
// A peer holds its port for its whole life, so a refused connection proves that the peer is dead.
type port struct {
	Sockets
	self     *hello.Identity
	log      *zap.Logger
	listener net.Listener                   // the first
	socket   atomic.Pointer[net.PacketConn] // the newest, from which packets are sent
	sockets  sync.Map                       // all by address, since the host may get one back
	own      ownAddress
	relay    *relay.Network
	services sync.Map // serviceListeners by name
	crowd    *strangers.Crowd
	slots    chan struct{} // semaphore for maxStreams
	grouped  atomic.Bool   // we are in a view, founded the group, or are known to it

	hear      func(from string, message []byte) // gets the packets of kind forNode
	packets   chan *memberlist.Packet           // unbuffered: the kernel has a buffer
	listReady atomic.Bool                       // memberlist takes packets, and hear is set
	streams   chan net.Conn                     // unbuffered: memberlist only starts a goroutine
	ctx       context.Context                   // cancelled by Shutdown, which ends all streams
	end       context.CancelFunc
	wg        sync.WaitGroup
}

const (
	// helloTimeout bounds the handshake of an accepted connection.
	helloTimeout = 5 * time.Second
	// maxStreams bounds the accepted streams that have passed the handshake; further ones are
	// closed. A strangers.Crowd bounds those that have not. A relayed stream may count as two.
	maxStreams = 512 + 2*relay.MaxRelayed
	// streamTimeout bounds writing to a stream that memberlist has dialed, for
	// which it sets no deadline itself when it sends a message.
	streamTimeout = 3 * time.Second

	udpBytes       = 1 << 16
	udpBufferBytes = 1 << 20
)

// Sockets is the network as one peer sees it; see Config.Sockets.
type Sockets interface {
	// Listen listens by TCP and UDP, at one port.
	Listen(addr string) (net.Listener, net.PacketConn, error)
	// Dial opens a connection. If nobody listens there, the error wraps syscall.ECONNREFUSED.
	Dial(ctx context.Context, addr string) (net.Conn, error)
	// Has reports whether an address is the host's.
	Has(ip netip.Addr) bool
	// Addrs returns the host's addresses, with the names of their network interfaces.
	Addrs() map[netip.Addr]string
}

var _ memberlist.NodeAwareTransport = (*port)(nil)

// listen binds the port and begins to serve it.
func listen(cfg Config) (*port, error) {
	if cfg.Sockets == nil {
		cfg.Sockets = machine{}
	}
	l, s, err := cfg.Sockets.Listen(cfg.Bind)
	if err != nil {
		return nil, err
	}
	p := &port{
		Sockets: cfg.Sockets, self: hello.New(cfg.Run, cfg.ID, cfg.Secret), log: cfg.Logger, listener: l,
		packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), slots: make(chan struct{}, maxStreams),
	}
	p.self.SetEarlier(cfg.earlier)
	p.ctx, p.end = context.WithCancel(context.Background())
	p.crowd = strangers.New(strangers.Limits{}, func(line string) { p.log.Warn("gossip: " + line) })
	at, err := advertised(cfg.Advertise, relay.AddrPort(l.Addr()))
	p.relay = relay.New(p.ctx, relay.Config{
		Self: p.self, Listens: at, Rate: cfg.RelayRate, RateIsForUplink: cfg.RelayRate == defaultRelayRate,
		Reach: cfg.Reach, Deaths: cfg.deaths, Logger: cfg.Logger,
	}, p)
	if _, unread := loadLedger(p.self.Ledger, cfg.Guests.Ledger); err == nil && unread != nil {
		err = fmt.Errorf("membership: the file of forgotten guests: %w", unread)
	}
	if err == nil && cfg.Control != nil {
		err = p.serveControl(cfg)
	}
	if err != nil {
		p.end()
		l.Close()
		s.Close()
		return nil, err
	}
	p.own.init(p, relay.AddrPort(l.Addr()), at)
	p.adopt(l, s)
	return p, nil
}

// adopt serves a listener and a socket until Shutdown, and sends packets from that socket.
func (p *port) adopt(l net.Listener, s net.PacketConn) {
	p.socket.Store(&s)
	p.sockets.Store(relay.AddrPort(l.Addr()), &s)
	p.wg.Go(func() { p.accept(l) })
	p.wg.Go(func() { p.receive(s) })
	p.wg.Go(func() {
		<-p.ctx.Done()
		l.Close()
		s.Close()
	})
}

// listenAlso listens at a further address of the host, and sends packets from there.
func (p *port) listenAlso(at netip.AddrPort) error {
	if s, ok := p.sockets.Load(at); ok {
		p.socket.Store(s.(*net.PacketConn))
		return nil
	}
	l, s, err := p.Listen(at.String())
	if err == nil {
		p.adopt(l, s)
	}
	return err
}

// accept serves a listener until it is closed.
func (p *port) accept(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			if !sleep(p.ctx, 50*time.Millisecond) {
				return
			}
			p.log.Warn("gossip: accept", zap.Error(err)) // no file descriptors, say
			continue
		}
		stranger := p.crowd.Enter(c)
		p.wg.Go(func() { p.serve(c, stranger) })
	}
}

// Serve implements [relay.Port].
func (p *port) Serve(c net.Conn) { p.serve(c, p.crowd.Enter(c)) }

// serve runs the handshake and dispatches the stream by its kind. It returns when the stream is closed.
func (p *port) serve(c net.Conn, stranger *strangers.Stranger) {
	s := p.relay.NewStream(c)
	defer s.Close()
	c.SetDeadline(time.Now().Add(helloTimeout))
	kind, id, err := p.self.Accept(c, p.grouped.Load())
	stranger.Leave(handshake.Blame(err))
	if err != nil {
		p.log.Debug("gossip: handshake failed", zap.Stringer("from", c.RemoteAddr()), zap.Error(err))
		return
	}
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	default:
		return
	}
	s.Of(id)
	switch kind {
	case hello.Hold:
		c.SetDeadline(time.Time{})
		io.Copy(io.Discard, s) // until either end closes
	case hello.Control:
		if l := p.listenerOf(control); l != nil {
			l.take(s)
		}
	case hello.Service:
		p.serveService(s)
	case hello.Ledger:
		if p.readLedger(s) == nil {
			_ = p.writeLedger(s) // the dialer notices
		}
	case hello.Stream:
		select {
		case p.streams <- s: // memberlist sets a deadline of its own
			s.Wait()
		case <-p.ctx.Done():
		}
	default:
		p.relay.Serve(kind, s, id)
	}
}

// receive reads packets until a socket is closed.
func (p *port) receive(s net.PacketConn) {
	buf := make([]byte, udpBytes)
	for {
		n, addr, err := s.ReadFrom(buf)
		if err != nil {
			if !sleep(p.ctx, time.Millisecond) {
				return
			}
			continue
		}
		from := relay.AddrPort(addr)
		if n > 0 && !p.relay.TakeSTUN(buf[:n], from) {
			p.Deliver(buf[:n], from)
		}
	}
}

// The kinds of packets. Each is signed by its sender and encrypted; see trust.Keys.Seal. memberlist does not say
// who has sent a message, so those for the node bypass it.
const (
	forList   = 'l' // a packet of memberlist
	forNode   = 'n' // a message of the agreement, or a packet to relay
	forLedger = 'g' // a ledger, which comes only over a stream
)

// Deliver opens a packet and hands it on. Before memberlist runs the packet is dropped: it is meant
// for an earlier owner of the address, and must not block the socket, which STUN needs.
func (p *port) Deliver(packet []byte, from netip.AddrPort) {
	if !p.listReady.Load() {
		return
	}
	switch kind, id, b, err := p.self.Open(packet); {
	case err != nil:
	case kind == forNode:
		p.hear(id, b)
	case kind == forList:
		select {
		case p.packets <- &memberlist.Packet{Buf: b, From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()}:
		case <-p.ctx.Done():
		}
	}
}

// Send implements [relay.Port].
func (p *port) Send(b []byte, to netip.AddrPort) error {
	_, err := (*p.socket.Load()).WriteTo(b, net.UDPAddrFromAddrPort(to))
	return err
}

// Shutdown frees the port and ends all streams and goroutines of it.
// It may be called more than once.
func (p *port) Shutdown() error {
	p.end()
	p.listener.Close() // at once: those whose streams have just ended ask whether this peer is dead
	p.wg.Wait()
	p.relay.Wait()
	p.crowd.Close()
	return nil
}

// FinalAdvertiseAddr implements [memberlist.Transport]. It is called when memberlist begins.
func (p *port) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	p.listReady.Store(true)
	at := p.relay.Addr()
	return at.Addr().AsSlice(), int(at.Port()), nil
}

// PacketCh implements [memberlist.Transport].
func (p *port) PacketCh() <-chan *memberlist.Packet { return p.packets }

// StreamCh implements [memberlist.Transport].
func (p *port) StreamCh() <-chan net.Conn { return p.streams }

// WriteTo implements [memberlist.Transport].
func (p *port) WriteTo(b []byte, addr string) (time.Time, error) {
	return time.Now(), p.sendTo(addr, p.self.Seal(forList, b))
}

// sendTo sends a sealed packet, by the route that leads to the address.
func (p *port) sendTo(addr string, packet []byte) error {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return err
	}
	return p.relay.Send(packet, netip.AddrPortFrom(to.Addr().Unmap(), to.Port()))
}

// WriteToAddress implements [memberlist.NodeAwareTransport].
func (p *port) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return p.WriteTo(b, a.Addr)
}

// DialTimeout implements [memberlist.Transport].
func (p *port) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return p.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// DialAddressTimeout implements [memberlist.NodeAwareTransport]. If a.Name is set, the peer that
// answers must have that ID.
func (p *port) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	s, w, err := p.relay.Dial(ctx, a.Addr, hello.Stream)
	if err != nil {
		return nil, err
	}
	if a.Name != "" && a.Name != w.ID {
		s.Close()
		return nil, fmt.Errorf("%s is %q, not %q", a.Addr, w.ID, a.Name)
	}
	s.SetDeadline(time.Now().Add(streamTimeout))
	return s, nil
}

// A machine is the host that this process runs on.
type machine struct{}

// Dial implements [Sockets].
func (machine) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return hello.DialTCP(ctx, addr)
}

// Listen implements [Sockets]. With port 0 it retries, since the free TCP port may be taken for UDP.
func (machine) Listen(addr string) (net.Listener, net.PacketConn, error) {
	tcp, err := net.ResolveTCPAddr("tcp", addr)
	if err != nil {
		return nil, nil, fmt.Errorf("membership: bind %s: %w", addr, err)
	}
	for range 10 {
		var l *net.TCPListener
		if l, err = net.ListenTCP("tcp", tcp); err != nil {
			break
		}
		a := l.Addr().(*net.TCPAddr)
		var s *net.UDPConn
		if s, err = net.ListenUDP("udp", &net.UDPAddr{IP: tcp.IP, Port: a.Port, Zone: a.Zone}); err == nil {
			s.SetReadBuffer(udpBufferBytes) // best effort; gossip tolerates loss
			return l, s, nil
		}
		defer l.Close() // deferred, so that a retry gets another port
		if tcp.Port != 0 {
			break
		}
	}
	return nil, nil, bindError(addr, err)
}

func bindError(addr string, err error) error {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("membership: %s is taken by another process: choose another port, or 0 for any free one: %w", addr, err)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("membership: %s is not an address of this host: bind one of its addresses (ip addr lists them): %w", addr, err)
	}
	return fmt.Errorf("membership: bind %s: %w", addr, err)
}

// advertised finds the address at which the others reach us.
func advertised(want string, bound netip.AddrPort) (netip.AddrPort, error) {
	if want == "" {
		if bound.Addr().IsUnspecified() {
			return netip.AddrPortFrom(hostAddr(), bound.Port()), nil
		}
		return bound, nil
	}
	host, port := splitAdvertise(want, fmt.Sprint(bound.Port()))
	a, err := net.ResolveTCPAddr("tcp", net.JoinHostPort(host, port))
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("membership: advertise %s: %w", want, err)
	}
	ap := relay.AddrPort(a)
	if ap.Port() == 0 {
		ap = netip.AddrPortFrom(ap.Addr(), bound.Port())
	}
	if !ap.Addr().IsValid() || ap.Addr().IsUnspecified() {
		return netip.AddrPort{}, fmt.Errorf("membership: advertise %s: other peers cannot reach that address; use a specific address of this host", want)
	}
	return ap, nil
}

// hostAddr returns an address of this host for others to use: IPv4 rather than
// IPv6, private rather than public, loopback if there is nothing else.
func hostAddr() netip.Addr {
	best, bestScore := netip.AddrFrom4([4]byte{127, 0, 0, 1}), 0
	all, err := relay.HostAddrs()
	if err != nil {
		return best
	}
	for _, ip := range all {
		if !ip.IsGlobalUnicast() {
			continue
		}
		score := 1
		if ip.IsPrivate() {
			score++
		}
		if ip.Is4() {
			score += 2
		}
		if score > bestScore {
			best, bestScore = ip, score
		}
	}
	return best
}
