package tcp

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/ringrun/ringrun/ring/internal/accept"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestTLSRefusals plays a peer that knows the secret, but breaks one rule of the TLS handshake.
//
// Promise: encryption.
func TestTLSRefusals(t *testing.T) { checkTLSRefusals(t, linkOpenings) }

func checkTLSRefusals(t *testing.T, openings []opening) {
	ringtest.CheckLeaks(t)
	own := testTLS().Certificates[0]
	stranger := newTLS().Certificates[0]
	member := newTLS().Certificates[0]
	disguised := member
	disguised.Certificate = slices.Concat(member.Certificate, own.Certificate)

	// TLS accepts the certificates of p1 and of another member. Only Verify tells them apart.
	strict := func(_ int, cfg *Config) {
		cfg.Privacy = Always
		cfg.TLS = trusting(t, member)
		cfg.Verify = func(peer string, c *x509.Certificate) error {
			if peer != "p1" || !bytes.Equal(c.Raw, own.Certificate[0]) {
				return fmt.Errorf("not the key of %s", peer)
			}
			return nil
		}
	}

	for _, tt := range []struct {
		name   string
		change func(cfg *tls.Config)
		want   string // a part of the error; empty if the link must open
	}{
		{"no rule", func(*tls.Config) {}, ""},
		{"ALPN of another handshake", func(cfg *tls.Config) { cfg.NextProtos[0] = referenceALPN + strings.Repeat("0", 64) }, "application protocol"},
		{"ALPN of no handshake", func(cfg *tls.Config) { cfg.NextProtos[0] = referenceALPN }, "application protocol"},
		{"no ALPN", func(cfg *tls.Config) { cfg.NextProtos = nil }, errUnbound.Error()},
		{"TLS 1.2", func(cfg *tls.Config) { cfg.MaxVersion = tls.VersionTLS12 }, "version"},
		{"no certificate", func(cfg *tls.Config) { cfg.Certificates = nil }, "TLS: "},
		{"another authority", func(cfg *tls.Config) { cfg.Certificates[0] = stranger }, "unknown authority"},
		{"another member", func(cfg *tls.Config) { cfg.Certificates[0] = member }, "not the key of p1"},
		{"another member, with p1 in its chain", func(cfg *tls.Config) { cfg.Certificates[0] = disguised }, "not the key of p1"},
	} {
		for _, o := range openings {
			t.Run(tt.name+"/"+o.name, func(t *testing.T) {
				m := meet(t, o, group(t, 1, strict)[0], accept.Always)
				cfg := referenceTLS(m.conn.Name, []tls.Certificate{own})
				tt.change(cfg)
				_, _ = startReference(m.conn, cfg, !o.connects) // only the verdict of the transport counts

				err := m.outcome()
				if (err == nil) != (tt.want == "") || !strings.Contains(fmt.Sprint(err), tt.want) {
					t.Errorf("error %v, want %q", err, tt.want)
				}
			})
		}
	}
}

// trusting returns testTLS, which accepts one more certificate.
func trusting(t *testing.T, other tls.Certificate) *tls.Config {
	t.Helper()
	leaf, err := x509.ParseCertificate(other.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}

	cfg := testTLS().Clone()
	cfg.RootCAs = cfg.RootCAs.Clone()
	cfg.RootCAs.AddCert(leaf)
	cfg.ClientCAs = cfg.RootCAs
	return cfg
}

// If Config.TLS does not demand a certificate, Verify must not be bypassed by showing none.
func TestVerifyNeedsACertificate(t *testing.T) {
	cfg := Config{Verify: func(string, *x509.Certificate) error { return nil }}
	if cfg.verify("p1", tls.ConnectionState{}) == nil {
		t.Error("a peer without a certificate passes")
	}
}

// TestCipherFollowsTLS pretends each choice of TLS, which crypto/tls makes by the processor alone.
func TestCipherFollowsTLS(t *testing.T) {
	here, there := net.Pipe()
	defer here.Close()
	defer there.Close()
	go tls.Server(there, testTLS()).Handshake()
	client := tls.Client(here, testTLS())
	if err := client.Handshake(); err != nil {
		t.Fatal(err)
	}

	state := client.ConnectionState()
	for _, state.CipherSuite = range []uint16{tls.TLS_AES_128_GCM_SHA256, tls.TLS_AES_256_GCM_SHA384, tls.TLS_CHACHA20_POLY1305_SHA256} {
		own, err := exportKeys(&state, fromClientLabel, keyRecords)
		reference, referenceErr := exportReferenceKeys(&state, fromClientLabel)
		if err := errors.Join(err, referenceErr); err != nil {
			t.Fatal(err)
		}

		message := []byte("gradient")
		if got, want := own.Seal(nil, message), reference.seal(nil, message); !bytes.Equal(got, want) {
			t.Errorf("%s: sealed as %x, want %x", tls.CipherSuiteName(state.CipherSuite), got, want)
		}
	}
}

// The first records of a link may arrive in one packet with the end of the TLS handshake, and TLS must not consume them.
func TestHandshakeStopsAtItsRecord(t *testing.T) {
	const tlsRecord, following = "\x17\x03\x03\x00\x02ab", "the first frame"
	here, there := net.Pipe()
	defer here.Close()
	go func() {
		io.WriteString(there, tlsRecord+following)
		there.Close()
	}()

	if _, err := io.ReadAtLeast(&handshakeConn{Conn: here}, make([]byte, 100), len(tlsRecord)); err != nil {
		t.Fatal(err)
	}
	if rest, _ := io.ReadAll(here); string(rest) != following {
		t.Errorf("%q is left, want %q", rest, following)
	}
}

// A connFrom is a connection that has nothing but the address of its other end.
type connFrom struct {
	net.Conn
	addr net.Addr
}

func (c connFrom) RemoteAddr() net.Addr { return c.addr }

// TestWhichConnectionsAreEncrypted checks what each setting demands of each kind of connection.
//
// Promise: encryption.
func TestWhichConnectionsAreEncrypted(t *testing.T) {
	from := func(ip string) net.Conn { return connFrom{addr: &net.TCPAddr{IP: net.ParseIP(ip)}} }
	type demands = map[Privacy]accept.Privacy
	local := demands{BetweenHosts: accept.Either, Always: accept.Always, Never: accept.Never, OnRequest: accept.Either}
	remote := demands{BetweenHosts: accept.Always, Always: accept.Always, Never: accept.Never, OnRequest: accept.Either}
	untrusted := demands{BetweenHosts: accept.Always, Always: accept.Always, Never: accept.Always, OnRequest: accept.Always}

	cfg := Config{TLS: testTLS(), Foreign: func(peer string) []byte { return map[string][]byte{"guest": {1}}[peer] }}
	for _, tt := range []struct {
		name string
		conn net.Conn
		peer string
		want demands
	}{
		{"this host", from("127.0.0.1"), "p1", local},
		{"a public address", from("192.0.2.1"), "p1", remote},
		{"a private address", from("fd5e:71c3:9a04::1"), "p1", remote},
		{"an address that is not TCP's", connFrom{addr: &net.UnixAddr{}}, "p1", remote},
		{"a detour", detoured{from("127.0.0.1")}, "p1", untrusted},
		{"a foreign peer", from("127.0.0.1"), "guest", untrusted},
	} {
		for setting, want := range tt.want {
			cfg.Privacy = setting
			if got := cfg.privacy(tt.conn, tt.peer); got != want {
				t.Errorf("%s, with the setting %d: privacy %d, want %d", tt.name, setting, got, want)
			}
		}
	}
}

// Each end insists on encrypting a detour, also if the other end takes the connection for a direct one.
//
// Promise: relays.
func TestOneEndEncryptsADetour(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, end := range []string{"dialer", "acceptor"} {
		var verified atomic.Int32
		ts := group(t, 2, func(_ int, cfg *Config) {
			cfg.TLS, cfg.Privacy = testTLS(), OnRequest
			cfg.Verify = countCalls(&verified)
		})

		var addrs []string
		ts[0].cfg.Resolve = func(string) ([]string, error) { return addrs, nil }
		if end == "dialer" {
			ts[0].cfg.Detour = func(ctx context.Context, _ string) (net.Conn, string, error) {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", ts[1].Addr())
				return conn, "p9", err
			}
		} else {
			relayed, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			ts[1].Serve(relayed)
			addrs = []string{relayed.Addr().String()}
		}

		join(t, ts[0], ts[1])
		if verified.Load() != 2 {
			t.Errorf("only the %s knows of the detour, and %d ends have run TLS", end, verified.Load())
		}
	}
}

// countCalls returns a Config.Verify that accepts every certificate.
func countCalls(calls *atomic.Int32) func(string, *x509.Certificate) error {
	return func(string, *x509.Certificate) error {
		calls.Add(1)
		return nil
	}
}

// All members know the key of foreign peers, so only a verified certificate identifies one.
//
// Promise: guests.
func TestForeignNeedsTLSAndVerify(t *testing.T) {
	p0 := group(t, 1, func(i int, cfg *Config) {
		always(i, cfg)
		cfg.Foreign = func(string) []byte { return nil }
		cfg.Verify = func(string, *x509.Certificate) error { return nil }
	})[0]

	withoutTLS, withoutVerify := p0.cfg, p0.cfg
	withoutTLS.TLS = nil
	withoutVerify.Verify = nil
	for name, cfg := range map[string]Config{"TLS": withoutTLS, "Verify": withoutVerify} {
		if cfg.validate() == nil {
			t.Errorf("Foreign without %s passes", name)
		}
	}
}

// A valid certificate does not replace the secret.
//
// Promise: authentication.
func TestOtherSecret(t *testing.T) {
	ringtest.CheckLeaks(t)
	ts := group(t, 2, func(i int, cfg *Config) {
		always(i, cfg)
		cfg.Secret = fmt.Append(nil, "sixteen bytes or more, and ", i)
	})

	_, err := ts[0].connect(t.Context(), []string{ts[1].Addr()}, linkEdge, false)
	if _, ok := errors.AsType[*RefusedError](err); !ok || !strings.Contains(err.Error(), "secret") {
		t.Errorf("error %v, want a refusal because of the secret", err)
	}
}
