package trust

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"testing"
	"time"
)

// flipped returns a copy of b in which one bit of byte i differs.
func flipped(b []byte, i int) []byte {
	b = bytes.Clone(b)
	b[i] ^= 1 << (i % 8)
	return b
}

// visitorOf returns the keys of a tool that has shown a ticket only to look at the run.
func visitorOf(t *testing.T, at *Keys, terms Terms) *Keys {
	t.Helper()
	credential, err := ask(at, NewHolder(terms, true))()
	if err != nil {
		t.Fatal(err)
	}
	return NewKeys(Parse(credential, ""), "control")
}

func TestSignatureCoversPurposeAndData(t *testing.T) {
	owner := ownerKeys("p0")
	guest := guestOf(t, owner, owner.Invite(1, Guest, 0))
	data := []byte("text")

	for _, signer := range []*Keys{ownerKeys("p1"), guest} {
		// This also puts the certificate among the verified ones, which must excuse no other.
		signature := signer.Sign("test", data)
		if by, err := owner.Verify("test", data, signature); err != nil || by.ID != signer.ID {
			t.Fatalf("signed by %q, %v; want %s", by.ID, err, signer.ID)
		}

		refuses := func(what, purpose string, data, signature []byte) {
			if _, err := owner.Verify(purpose, data, signature); !errors.Is(err, ErrForged) {
				t.Errorf("%s, %s: %v, want %v", signer.ID, what, err, ErrForged)
			}
		}
		refuses("another purpose", "other", data, signature)
		refuses("other data", "test", []byte("next"), signature)
		refuses("a byte moved from the purpose to the data", "tes", []byte("ttext"), signature)
		for i := range signature {
			refuses("changed byte "+strconv.Itoa(i), "test", data, flipped(signature, i))
			refuses("cut at byte "+strconv.Itoa(i), "test", data, slices.Clip(signature[:i]))
		}
	}
}

// TestRefusedCertificateStaysRefused checks that only verified certificates are remembered.
func TestRefusedCertificateStaysRefused(t *testing.T) {
	owner := ownerKeys("p0")
	for _, signer := range []*Keys{NewKeys(Parse([]byte("the secret of another run"), "run"), "p1"), ownerKeys("")} {
		for attempt := range 2 {
			if _, err := owner.Verify("test", nil, signer.Sign("test", nil)); err == nil {
				t.Errorf("peer %q passes in attempt %d", signer.ID, attempt)
			}
		}
	}
}

// A guest can certify any number of keys, so the memory for them needs a bound.
func TestVerifiedCertificatesAreBounded(t *testing.T) {
	owner := ownerKeys("p0")
	for i := range maxVerified {
		owner.verified[strconv.Itoa(i)] = Signer{}
	}

	_, err := owner.Verify("test", nil, owner.Sign("test", nil))
	if err != nil || len(owner.verified) > maxVerified {
		t.Errorf("%d certificates are remembered, want at most %d; error %v", len(owner.verified), maxVerified, err)
	}
}

func TestRandomValuesAreFresh(t *testing.T) {
	owner := ownerKeys("p0")
	terms := owner.Invite(1, Guest, 0)

	for what, generate := range map[string]func() []byte{
		"key of a peer":         func() []byte { return ownerKeys("p0").key },
		"key of a guest":        func() []byte { return NewHolder(terms, false).guest },
		"X25519 key of a guest": func() []byte { return NewHolder(terms, false).request.recipient.Bytes() },
		"key of a ticket":       func() []byte { return owner.TicketKey(owner.Invite(1, Guest, 0)) },
		"nonce of a packet":     func() []byte { return owner.Seal('k', nil)[:12] },
	} {
		if first := generate(); bytes.Equal(first, generate()) {
			t.Errorf("the %s is %x twice", what, first)
		}
	}
}

func TestRefusedPackets(t *testing.T) {
	owner := ownerKeys("p0")
	encrypt := func(text []byte) []byte { return owner.packets.Seal(nil, nil, text, nil) }
	signed := func(k *Keys, purpose, data string) []byte { return append(k.Sign(purpose, []byte(data)), data...) }
	visitor := visitorOf(t, owner, owner.Invite(1, Guest, 0))
	later := ownerKeys("p1")
	later.SetEarlier(1)

	if _, _, _, err := owner.Open(encrypt(signed(owner, "packet", "ktext"))); err != nil {
		t.Fatal(err)
	}
	for what, packet := range map[string][]byte{
		"that is not encrypted":                           signed(owner, "packet", "ktext"),
		"signed for another purpose":                      encrypt(signed(owner, "program", "ktext")),
		"without a kind":                                  encrypt(signed(owner, "packet", "")),
		"of a visitor that has obtained the cipher's key": encrypt(signed(visitor, "packet", "ktext")),
		"of another training":                             later.Seal('k', nil),
	} {
		if _, _, _, err := owner.Open(packet); err == nil {
			t.Errorf("a packet %s is opened", what)
		}
	}
	if _, _, _, err := visitor.Open(owner.Seal('k', nil)); err == nil {
		t.Error("a visitor reads gossip")
	}
}

func configOf(t *testing.T, k *Keys) *tls.Config {
	t.Helper()
	cfg, err := k.TLS()
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

// connect sends one byte from a TLS server to a client, and returns the server's state, or the errors of both ends.
func connect(t *testing.T, client, server *tls.Config) (tls.ConnectionState, error) {
	t.Helper()

	// Unlike a pipe, a socket has a buffer, so one end can send an alert while the other still writes.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	x, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	y, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}

	received := make(chan error)
	go func() {
		_, err := io.ReadFull(tls.Client(x, client), make([]byte, 1))
		x.Close()
		received <- err
	}()

	conn := tls.Server(y, server)
	_, err = conn.Write([]byte{1})
	y.Close()
	return conn.ConnectionState(), errors.Join(err, <-received)
}

func TestTLSRefusals(t *testing.T) {
	own := configOf(t, ownerKeys("p0"))
	other := configOf(t, ownerKeys("p1"))
	foreign := configOf(t, NewKeys(Parse([]byte("the secret of another run"), "run"), "p1"))
	foreign.VerifyConnection = nil
	old := other.Clone()
	old.MinVersion = tls.VersionTLS12
	old.MaxVersion = tls.VersionTLS12

	if _, err := connect(t, Expect(own, "p1"), Expect(other, "p0")); err != nil {
		t.Fatal(err)
	}
	for what, ends := range map[string][2]*tls.Config{
		"a client without a certificate":    {{InsecureSkipVerify: true}, own},
		"a client of another run":           {foreign, own},
		"a server of another run":           {own, foreign},
		"an expected server of another run": {Expect(own, "p1"), foreign},
		"an unexpected server":              {Expect(own, "p2"), other},
		"an unexpected client":              {other, Expect(own, "p2")},
		"a client with TLS 1.2":             {old, own},
		"a server with TLS 1.2":             {own, old},
	} {
		if _, err := connect(t, ends[0], ends[1]); err == nil {
			t.Errorf("%s is accepted", what)
		}
	}
	if _, err := ownerKeys("p0").OtherEnd(tls.ConnectionState{}); !errors.Is(err, ErrForged) {
		t.Errorf("a connection without a certificate: %v, want %v", err, ErrForged)
	}
}

// A client that resumes a session does not prove again that it has its key.
func TestTLSResumesNoSession(t *testing.T) {
	server := configOf(t, ownerKeys("p0"))
	client := configOf(t, ownerKeys("p1"))
	client.SessionTicketsDisabled = false
	client.ClientSessionCache = tls.NewLRUClientSessionCache(1)

	// The certificates are valid at only one moment, and crypto/tls resumes no session with expired ones.
	server.Time = func() time.Time { return certTime }
	client.Time = server.Time

	for range 2 {
		if state, err := connect(t, client, server); err != nil || state.DidResume {
			t.Errorf("resumed: %v, error %v", state.DidResume, err)
		}
	}
}

// TestVisitorIsKnownAsSuch checks that signatures and TLS report until when a visitor may look.
func TestVisitorIsKnownAsSuch(t *testing.T) {
	owner := ownerKeys("p0")
	terms := owner.Invite(knownUntil, Guest, 0)

	for k, want := range map[*Keys]int64{visitorOf(t, owner, terms): knownUntil, guestOf(t, owner, terms): 0} {
		state, err := connect(t, configOf(t, k), configOf(t, owner))
		if err != nil {
			t.Fatal(err)
		}
		if by, err := owner.OtherEnd(state); err != nil || by.Until != want {
			t.Errorf("TLS of %s: until %d, %v; want %d", k.ID, by.Until, err, want)
		}
		if by, err := owner.Verify("test", nil, k.Sign("test", nil)); err != nil || by.Until != want {
			t.Errorf("signature of %s: until %d, %v; want %d", k.ID, by.Until, err, want)
		}
	}
}
