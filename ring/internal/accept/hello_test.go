package accept

import (
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/ring"
)

func configOf(id string) *Config {
	return &Config{Transport: "tcp", Magic: testMagic, ID: id, Run: "test", Secret: []byte("sixteen bytes or more")}
}

func (c *Config) with(p Privacy) *Config {
	c.Privacy = func(net.Conn, string) Privacy { return p }
	return c
}

var firstEdge = ring.Edge{Self: "p0", Peer: "p1", Epoch: 1}

// A result is what the two ends of a handshake have returned.
type result struct {
	dialed, accepted   *Conn
	key                slotKey
	dialErr, acceptErr error
}

// shakeHands runs the handshake of a link in memory.
func shakeHands(dialer, acceptor *Config, e ring.Edge, back bool) (r result) {
	here, there := net.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer there.Close()
		r.key, r.accepted, r.acceptErr = acceptor.acceptHandshake(there)
	}()

	r.dialed, r.dialErr = dialer.dialHandshake(here, e, back)
	here.Close()
	<-done
	return r
}

// A connection can serve only the edge that its dialer has named, and each handshake has a name of its own for TLS.
//
// Promise: authentication.
func TestHelloNamesItsEdge(t *testing.T) {
	names := map[string]bool{}
	for _, dialed := range []slotKey{
		{firstEdge, false},
		{firstEdge, false},
		{firstEdge, true},
		{ring.Edge{Self: "p2", Peer: "p1", Epoch: 1<<63 + 1, Lane: 1<<16 - 2}, false},
		{Further(firstEdge, 1), false},
		{Further(firstEdge, 1<<15-1), true},
	} {
		r := shakeHands(configOf(dialed.Self), configOf("p1"), dialed.Edge, dialed.back)
		if err := errors.Join(r.dialErr, r.acceptErr); err != nil {
			t.Fatal(err)
		}

		want := dialed
		want.Self, want.Peer = dialed.Peer, dialed.Self
		if r.key != want {
			t.Errorf("accepted for %+v, want %+v", r.key, want)
		}
		if r.dialed.Name != r.accepted.Name || names[r.dialed.Name] {
			t.Errorf("the names are %s and %s, want one that is not among %v", r.dialed.Name, r.accepted.Name, names)
		}
		names[r.dialed.Name] = true
	}
}

// TestPrivacyOfBothEnds tries all pairs of settings.
//
// Promise: encryption.
func TestPrivacyOfBothEnds(t *testing.T) {
	for _, tt := range []struct {
		dialer, acceptor   Privacy
		encrypted, refused bool
	}{
		{Either, Either, false, false}, {Either, Always, true, false}, {Either, Never, false, false},
		{Always, Either, true, false}, {Always, Always, true, false}, {Always, Never, false, true},
		{Never, Either, false, false}, {Never, Always, false, true}, {Never, Never, false, false},
	} {
		r := shakeHands(configOf("p0").with(tt.dialer), configOf("p1").with(tt.acceptor), firstEdge, false)
		_, isRefused := errors.AsType[*RefusedError](r.dialErr)
		switch {
		case isRefused != tt.refused || (r.acceptErr != nil) != tt.refused:
			t.Errorf("%+v: errors %v and %v", tt, r.dialErr, r.acceptErr)
		case !tt.refused && (r.dialed.Encrypted != tt.encrypted || r.accepted.Encrypted != tt.encrypted):
			t.Errorf("%+v: the dialer encrypts: %v, and the acceptor: %v", tt, r.dialed.Encrypted, r.accepted.Encrypted)
		}
	}
}

// TestDialerChecksTheAnswer plays an acceptor that has the secret, and does not keep to the rules.
//
// Promise: encryption.
func TestDialerChecksTheAnswer(t *testing.T) {
	for _, tt := range []struct {
		dialer Privacy
		answer []byte
		want   error
	}{
		{Always, []byte{byte(Either)}, nil},
		{Always, []byte{byte(Never)}, ErrStranger},
		{Never, []byte{byte(Always)}, ErrStranger},
		{Always, nil, ErrStranger},
		{Always, []byte{byte(Either), 0}, ErrStranger},
	} {
		here, there := net.Pipe()
		go configOf("p1").party().Accept(there, func(*handshake.Session) ([]byte, error) { return tt.answer, nil })
		if _, err := configOf("p0").with(tt.dialer).dialHandshake(here, firstEdge, false); err != tt.want {
			t.Errorf("%+v: error %v", tt, err)
		}
		here.Close()
	}
}

// TestMalformedHellos changes one field of a hello at a time.
//
// Promise: hostile traffic.
func TestMalformedHellos(t *testing.T) {
	valid := hello{to: "p1"}.encode()
	for name, b := range map[string][]byte{
		"cut":                valid[:len(valid)-1],
		"one more byte":      []byte(string(valid) + "\x01"),
		"further number 0":   []byte(string(valid) + "\x00\x00"),
		"further number big": hello{to: "p1", further: 1 << 15}.encode(),
		"unknown privacy":    hello{to: "p1", privacy: Never + 1}.encode(),
		"unknown direction":  []byte(string(valid[:len(valid)-1]) + "\x02"),
	} {
		if h, err := parseHello(b); err != ErrStranger {
			t.Errorf("%s: read as %+v, %v", name, h, err)
		}
	}
}

// The key that is shared with guests does not pass for a peer that knows the secret, at either end.
//
// Promise: guests.
func TestKeyDependsOnThePeer(t *testing.T) {
	shared := []byte("a key that all members know")
	guest := func(id string) *Config {
		c := configOf(id)
		c.Secret = shared
		return c
	}
	owner := func(id string) *Config {
		c := configOf(id)
		c.KeyFor = func(peer string) []byte {
			if strings.HasPrefix(peer, "owner") {
				return nil
			}
			return shared
		}
		return c
	}

	for _, tt := range []struct {
		dialer, acceptor *Config
		ok               bool
	}{
		{guest("guest"), owner("owner1"), true},
		{owner("owner1"), guest("guest"), true},
		{guest("owner2"), owner("owner1"), false},
		{owner("owner1"), guest("owner2"), false},
		{owner("owner1"), owner("owner2"), true},
	} {
		r := shakeHands(tt.dialer, tt.acceptor, ring.Edge{Self: tt.dialer.ID, Peer: tt.acceptor.ID}, false)
		if (r.dialErr == nil) != tt.ok || (r.acceptErr == nil) != tt.ok {
			t.Errorf("%s with %q dials %s with %q: errors %v and %v",
				tt.dialer.ID, tt.dialer.Secret, tt.acceptor.ID, tt.acceptor.Secret, r.dialErr, r.acceptErr)
		}
	}
}
