// Package reach tests whether hosts can connect to each other, for packages network, paths and doctor. Each host lists
// its [Own] addresses and runs a [Listener], which answers with the host's name; the others [Dial] all of these
// addresses, check the name, and classify the errors with [Judge]. [Measure] finds what a path carries.
//
//	dialer                                 listener
//	  | token, kind ------------------------> |   16 bytes, 1 byte
//	  | <------------------ size, host's name |
//	  |                 …                     |   depends on the kind
//
// A dialer that does not know the token gets no answer.
package reach

import (
	"context"
	"crypto/subtle"
	"errors"
	"io"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// An Address is an IP address of this host, with its interface.
type Address struct {
	netip.Prefix
	Iface  string
	Linked bool // the interface is up, and is not loopback
}

// Own returns the addresses of this host, except loopback and link-local ones. It includes an ordinary address
// on the loopback interface, because that shadows the same address of another host.
func Own() ([]Address, error) {
	return ownAddresses(netip.Addr.IsGlobalUnicast)
}

// IsOwn reports whether ip belongs to any interface of this host, loopback and link-local addresses included.
func IsOwn(ip net.IP) bool {
	found, _ := ownAddresses(func(a netip.Addr) bool { return ip.Equal(a.AsSlice()) })
	return len(found) > 0
}

// ownAddresses returns the addresses of this host's interfaces for which keep returns true.
func ownAddresses(keep func(netip.Addr) bool) ([]Address, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	var all []Address
	for _, i := range interfaces {
		linked := i.Flags&net.FlagUp != 0 && i.Flags&net.FlagLoopback == 0
		addrs, err := i.Addrs()
		if err != nil {
			continue // it is gone
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && keep(p.Addr()) {
				all = append(all, Address{Prefix: p, Iface: i.Name, Linked: linked})
			}
		}
	}
	return all, nil
}

// A Token is the secret that the hosts share.
type Token = [16]byte

// Ping is the kind of connection that asks for the host's name. Serve echoes what follows.
const Ping = 'p'

const (
	greetTime = 2 * time.Second
	maxConns  = 256 // bounds the resources that unauthenticated dialers can use
)

// A Listener replies with its host's name to dialers that send the token.
type Listener struct {
	tcp      net.Listener
	token    Token
	name     string
	serve    func(kind byte, c net.Conn) // after the greeting; nil: nothing follows
	handlers sync.WaitGroup

	mu   sync.Mutex
	open map[net.Conn]bool // nil when closed
}

// Listen listens at a port of an address of this host. "" is all of them, and 0 any port.
func Listen(host string, port int, token Token, name string, serve func(kind byte, c net.Conn)) (*Listener, error) {
	tcp, err := net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(port)))
	if err != nil {
		return nil, err
	}
	l := &Listener{tcp: tcp, token: token, name: name[:min(len(name), 255)], serve: serve, open: map[net.Conn]bool{}}
	l.handlers.Go(l.accept)
	return l, nil
}

// Addr returns the listener's address.
func (l *Listener) Addr() *net.TCPAddr { return l.tcp.Addr().(*net.TCPAddr) }

// Close closes the listener and all its connections, and waits for their goroutines.
func (l *Listener) Close() {
	l.tcp.Close()
	l.mu.Lock()
	for c := range l.open {
		c.Close()
	}
	l.open = nil
	l.mu.Unlock()
	l.handlers.Wait()
}

func (l *Listener) accept() {
	for {
		c, err := l.tcp.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			time.Sleep(10 * time.Millisecond) // for example, out of file descriptors: retry
		case l.track(c):
			l.handlers.Go(func() {
				defer l.untrack(c)
				l.greet(c)
			})
		default:
			c.Close()
		}
	}
}

func (l *Listener) track(c net.Conn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open == nil || len(l.open) >= maxConns {
		return false
	}
	l.open[c] = true
	return true
}

func (l *Listener) untrack(c net.Conn) {
	c.Close()
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, c)
}

func (l *Listener) greet(c net.Conn) {
	_ = c.SetDeadline(time.Now().Add(greetTime))
	hello := make([]byte, len(l.token)+1)
	if _, err := io.ReadFull(c, hello); err != nil || subtle.ConstantTimeCompare(hello[:len(l.token)], l.token[:]) != 1 {
		return
	}
	if _, err := c.Write(append([]byte{byte(len(l.name))}, l.name...)); err == nil && l.serve != nil {
		l.serve(hello[len(l.token)], c)
	}
}

// A Target is the listener of a host.
type Target struct {
	Name  string
	Port  int
	Token Token
}

// A Stranger is the error when a host other than the target answers at the target's address.
type Stranger struct{ Name string } // the other host's name; "": it does not know the token

func (s *Stranger) Error() string {
	if s.Name == "" {
		return "another host answers"
	}
	return "host " + s.Name + " answers"
}

var errSilent = errors.New("the connection was accepted, but no answer arrived")

// Dial connects to a target at one of its addresses, and verifies the name in the reply.
func Dial(ctx context.Context, addr string, t Target, kind byte) (*net.TCPConn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(addr, strconv.Itoa(t.Port)))
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { c.Close() })
	name, err := ask(c, t.Token, kind)
	switch {
	case !stop():
		err = errSilent
	case err != nil:
		err = &Stranger{}
	case name != t.Name:
		err = &Stranger{name}
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c.(*net.TCPConn), nil
}

func ask(c net.Conn, token Token, kind byte) (name string, err error) {
	if _, err := c.Write(append(token[:], kind)); err != nil {
		return "", err
	}
	size := make([]byte, 1)
	if _, err := io.ReadFull(c, size); err != nil {
		return "", err
	}
	text := make([]byte, size[0])
	_, err = io.ReadFull(c, text)
	return string(text), err
}

// An Outcome classifies the result of a connection attempt or a packet.
type Outcome string

const (
	Reached     Outcome = "reached"
	Refused     Outcome = "refused"     // the connection was rejected
	Silent      Outcome = "silent"      // no answer came
	Unreachable Outcome = "unreachable" // a router, or this host, has no route
	Prohibited  Outcome = "prohibited"  // by a firewall on this host, or on a router
	Answered    Outcome = "stranger"    // by another host
	Unknown     Outcome = "unknown"
)

// Judge classifies an error of Dial. A firewall's rejection may appear as Refused, Prohibited or Unreachable.
func Judge(err error) Outcome {
	var timeout net.Error
	switch {
	case err == nil:
		return Reached
	case errors.As(err, new(*Stranger)):
		return Answered
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ECONNRESET):
		return Refused
	case errors.Is(err, syscall.EACCES), errors.Is(err, syscall.EPERM):
		return Prohibited
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH), errors.Is(err, syscall.EHOSTDOWN),
		errors.Is(err, syscall.EINVAL), errors.Is(err, syscall.EADDRNOTAVAIL): // blackhole route, or no such family
		return Unreachable
	case errors.Is(err, errSilent), errors.Is(err, context.Canceled), errors.As(err, &timeout) && timeout.Timeout():
		return Silent
	}
	return Unknown
}
