package tcp

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/ring/internal/accept"
)

// TLS for links: which connections are encrypted, and an adapter that lets the non-blocking rawLink
// use crypto/tls, which expects a blocking connection.

// A tlsSealer is the TLS session of a link. Its handshake uses the connection directly, and may
// block. A rawLink then attaches to the pipe: from then on the pipe buffers ciphertext for the link
// to send, and reads through the link without blocking.
type tlsSealer struct {
	*tls.Conn
	pipe *tlsPipe
}

// Privacy selects which links are encrypted. The two ends may differ: a link is encrypted if
// either end requires it. Detours (Config.Detour) and links to Config.Foreign peers are encrypted with any setting.
type Privacy int

const (
	// BetweenHosts encrypts the links that leave this host. It judges by the address of the other end, so a
	// forwarder on this host makes a remote peer look local. Use Always if such a forwarder does not encrypt.
	BetweenHosts Privacy = iota
	// Always encrypts all links.
	Always
	// Never encrypts no other link, and refuses peers that insist. Only the checksums of TCP then protect the bodies of
	// frames.
	Never
	// OnRequest is like Never, but encrypts for a peer that insists.
	OnRequest
)

// privacy returns this end's setting for a connection to a peer.
func (c *Config) privacy(conn net.Conn, peer string) accept.Privacy {
	_, detour := conn.(detoured)
	switch {
	case c.TLS == nil:
		return accept.Never
	case detour || c.Foreign != nil && c.Foreign(peer) != nil:
		return accept.Always
	case c.Privacy == Never:
		return accept.Never
	case c.Privacy == OnRequest || c.Privacy == BetweenHosts && isLocal(conn):
		return accept.Either
	}
	return accept.Always
}

// verify calls Config.Verify.
func (c *Config) verify(peer string, cs tls.ConnectionState) error {
	switch {
	case c.Verify == nil:
		return nil
	case len(cs.PeerCertificates) == 0:
		return fmt.Errorf("TLS: %s has no certificate", peer)
	}
	return c.Verify(peer, cs.PeerCertificates[0])
}

// isLocal reports whether a connection stays on this host.
func isLocal(conn net.Conn) bool {
	addr, ok := conn.RemoteAddr().(*net.TCPAddr)
	_, detour := conn.(detoured)
	return ok && !detour && onThisHost(addr.IP)
}

// onThisHost reports whether an address is one of this host's own.
func onThisHost(ip net.IP) bool {
	if ip.IsLoopback() {
		return true
	}
	own, _ := net.InterfaceAddrs() // on error the address counts as remote, which only costs speed
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		n, ok := a.(*net.IPNet)
		return ok && n.IP.Equal(ip)
	})
}

// errUnbound reports that an attacker in between has spliced two connections.
var errUnbound = errors.New("the TLS session at the other end belongs to another connection")

// newTLSSealer runs the TLS handshake, which ctx must bound. ALPN binds it to the link's own handshake. There are
// no session tickets and no early data, so every link has fresh keys, and a recording stays unreadable if the
// secret of the run leaks later.
func newTLSSealer(ctx context.Context, v *accept.Conn, cfg *tls.Config, dialed bool) (*tlsSealer, error) {
	cfg = cfg.Clone()
	cfg.MinVersion = tls.VersionTLS13
	cfg.NextProtos = []string{v.Name}
	cfg.SessionTicketsDisabled = true
	cfg.DynamicRecordSizingDisabled = true
	s := &tlsSealer{pipe: &tlsPipe{Conn: v.Conn}}
	if dialed {
		s.Conn = tls.Client(s.pipe, cfg)
	} else {
		s.Conn = tls.Server(s.pipe, cfg)
	}
	if err := s.HandshakeContext(ctx); err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	if s.ConnectionState().NegotiatedProtocol != v.Name {
		return nil, fmt.Errorf("TLS: %w", errUnbound)
	}
	return s, nil
}

// A tlsPipe is the net.Conn under a tlsSealer.
type tlsPipe struct {
	net.Conn                             // until attach
	recv     func(p []byte) (int, error) // after attach; returns 0 and no error if no data is available
	arrivals atomic.Uint32               // bytes read from Conn

	mu   sync.Mutex // guards out and sent: a reader may have to write an alert
	out  []byte     // buffered ciphertext
	sent int        // bytes of out that have been sent
}

// sealBytes is how much of a frame is encrypted at a time: enough that a system
// call is worth it, little enough to stay in the caches.
const sealBytes = 64 << 10

// attach switches the pipe to non-blocking use by a rawLink.
func (p *tlsPipe) attach(recv func(p []byte) (int, error)) {
	p.recv = recv
	p.out = make([]byte, 0, sealBytes+sealBytes/64+512)
}

// Read reports a lack of data as a timeout, the one error after which crypto/tls can read again.
func (p *tlsPipe) Read(b []byte) (int, error) {
	if p.recv == nil {
		n, err := p.Conn.Read(b)
		p.arrivals.Add(uint32(n))
		return n, err
	}
	n, err := p.recv(b)
	if n == 0 && err == nil {
		err = os.ErrDeadlineExceeded
	}
	return n, err
}

func (p *tlsPipe) Write(b []byte) (int, error) {
	if p.recv == nil {
		return p.Conn.Write(b)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.out = append(p.out, b...)
	return len(b), nil
}
