package tcp

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
	"github.com/ringrun/ringrun/ring/internal/keys"
)

// TLS for links: which connections are encrypted, and the handshake that authenticates their ends and agrees on
// their keys. The records of TLS carry no frames, because crypto/tls copies each byte several times, in pieces
// of 16 KiB; see frames.go.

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

// linkKeys are the keys of the two directions of a connection. Both are nil if it is not encrypted.
type linkKeys struct {
	send, receive *keys.Sequence
}

const (
	// protocolPrefix precedes the name of the link's own handshake in ALPN. It stands for the format of the records.
	protocolPrefix = "ringrun-records-1 "

	// The labels for TLS's exporter (RFC 8446, section 7.5), which yields the first secret of each direction.
	fromClientLabel = "EXPORTER-ringrun client records"
	fromServerLabel = "EXPORTER-ringrun server records"
)

// agreeOnKeys runs the TLS handshake, which ctx must bound. ALPN binds it to the link's own handshake. There are
// no session tickets and no early data, so every connection has fresh keys, and a recording stays unreadable if the
// secret of the run leaks later.
func (t *Transport) agreeOnKeys(ctx context.Context, c peerConn, e ring.Edge) (linkKeys, error) {
	protocol := protocolPrefix + c.Name
	cfg := t.cfg.TLS.Clone()
	cfg.MinVersion = tls.VersionTLS13
	cfg.NextProtos = []string{protocol}
	cfg.SessionTicketsDisabled = true

	start, sendLabel, receiveLabel := tls.Server, fromServerLabel, fromClientLabel
	if c.dialed {
		start, sendLabel, receiveLabel = tls.Client, fromClientLabel, fromServerLabel
	}
	session := start(&handshakeConn{Conn: c.Conn.Conn}, cfg)
	if err := session.HandshakeContext(ctx); err != nil {
		return linkKeys{}, fmt.Errorf("TLS: %w", err)
	}

	state := session.ConnectionState()
	if state.NegotiatedProtocol != protocol {
		return linkKeys{}, fmt.Errorf("TLS: %w", errUnbound)
	}
	if err := t.cfg.verify(e.Peer, state); err != nil {
		return linkKeys{}, err
	}

	send, sendErr := exportKeys(&state, sendLabel, t.keyRecords)
	receive, receiveErr := exportKeys(&state, receiveLabel, t.keyRecords)
	return linkKeys{send: send, receive: receive}, errors.Join(sendErr, receiveErr)
}

// exportKeys returns the keys of one direction. The cipher follows the choice of TLS, which prefers AES only if both
// ends have instructions for it.
func exportKeys(state *tls.ConnectionState, label string, perKey uint64) (*keys.Sequence, error) {
	secret, err := state.ExportKeyingMaterial(label, nil, keys.SecretBytes)
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}

	cipher := keys.AES128GCM
	if state.CipherSuite == tls.TLS_CHACHA20_POLY1305_SHA256 {
		cipher = keys.ChaCha20Poly1305
	}
	return keys.NewSequence(keys.First(cipher, secret), perKey), nil
}

// A handshakeConn is the connection under a TLS handshake. It never reads beyond the end of a TLS record: crypto/tls
// reads ahead, and would take the first frames that follow the handshake.
type handshakeConn struct {
	net.Conn
	header []byte // the part of the current record's header that Read has not returned yet
	rest   int    // bytes of the record's body that it has not returned yet
}

// tlsHeaderBytes is the size of the header of a TLS record, whose last two bytes are the length of the body.
const tlsHeaderBytes = 5

func (c *handshakeConn) Read(p []byte) (int, error) {
	if len(c.header) == 0 && c.rest == 0 {
		header := make([]byte, tlsHeaderBytes)
		if _, err := io.ReadFull(c.Conn, header); err != nil {
			return 0, err
		}
		c.header = header
		c.rest = int(binary.BigEndian.Uint16(header[tlsHeaderBytes-2:]))
	}

	if len(c.header) > 0 {
		n := copy(p, c.header)
		c.header = c.header[n:]
		return n, nil
	}
	n, err := c.Conn.Read(p[:min(len(p), c.rest)])
	c.rest -= n
	return n, err
}
