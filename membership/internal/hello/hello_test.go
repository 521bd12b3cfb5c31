package hello

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

func identity(id, run, secret string) *Identity {
	return New(run, id, []byte(secret))
}

const ample = 30 * time.Second

const testSecret = "sixteen bytes or more"

// The kinds of messages in the handshake at the gossip port.
const (
	challenge = 3
	refusal   = 4
	proof     = 5
)

// message is one as a test writes it by hand.
func message(version, kind byte, body string) []byte {
	return append([]byte{'R', 'I', 'N', 'G', 'R', 'U', 'N', version, kind, byte(len(body) >> 8), byte(len(body))}, body...)
}

// shake lets two peers greet each other over a pipe.
func shake(t *testing.T, dialer, acceptor *Identity, kind byte) (w Welcome, dialErr error, got byte, acceptErr error) {
	t.Helper()
	a, b := net.Pipe()
	deadline := time.Now().Add(ample)
	a.SetDeadline(deadline)
	b.SetDeadline(deadline)
	done := make(chan struct{})
	go func() {
		defer close(done)
		got, _, acceptErr = acceptor.Accept(b, true)
		b.Close()
	}()
	w, dialErr = dialer.Dial(a, kind)
	a.Close()
	<-done
	return w, dialErr, got, acceptErr
}

// Two peers of one run greet each other, once for a stream and once for a probe.
func TestHello(t *testing.T) {
	for _, kind := range []byte{Stream, Probe} {
		a, b := identity("a", "run", testSecret), identity("b", "run", testSecret)
		w, dialErr, got, acceptErr := shake(t, a, b, kind)
		if dialErr != nil || acceptErr != nil {
			t.Fatalf("kind %d: dialer %v, acceptor %v", kind, dialErr, acceptErr)
		}
		if got != kind || w.ID != "b" || !w.Grouped || w.start != b.start {
			t.Errorf("kind %d: acceptor saw kind %d, dialer saw %+v", kind, got, w)
		}
	}
}

// Whoever is not one of us is told apart by name.
//
// Promise: authentication.
func TestHelloMismatch(t *testing.T) {
	for _, tt := range []struct {
		name         string
		run, secret  string
		dial, accept string // what their errors must say
	}{
		{"run", "other", testSecret, `to run "other", and this peer to run "run"`, `of another run, "run"`},
		{"secret", "run", "another secret, long enough", "another secret", "EOF"},
	} {
		a, b := identity("a", "run", testSecret), identity("b", tt.run, tt.secret)
		_, dialErr, _, acceptErr := shake(t, a, b, Stream)
		final := errors.Is(dialErr, handshake.ErrStranger) || errors.As(dialErr, new(*MismatchError)) // package membership knows them
		if dialErr == nil || !strings.Contains(dialErr.Error(), tt.dial) || !final {
			t.Errorf("%s: dialer says %v, want %q", tt.name, dialErr, tt.dial)
		}
		if acceptErr == nil || !strings.Contains(acceptErr.Error(), tt.accept) {
			t.Errorf("%s: acceptor says %v, want %q", tt.name, acceptErr, tt.accept)
		}
	}
}

// A dialer that does not check the acceptor's proof still has to give its own.
func TestHelloForgedProof(t *testing.T) {
	a, b := net.Pipe()
	defer a.Close()
	a.SetDeadline(time.Now().Add(ample))
	result := make(chan error, 1)
	go func() {
		defer b.Close()
		_, _, err := identity("b", "run", testSecret).Accept(b, true)
		result <- err
	}()
	a.Write(message(14, Stream, "\x03run\x06forger"+strings.Repeat("?", startBytes+32)))
	if _, err := handshake.Gossip.Read(a, challenge); err != nil {
		t.Fatal(err)
	}
	a.Write(message(14, proof, strings.Repeat("?", 32)))
	var refused *handshake.Rejection
	if err := <-result; !errors.As(err, &refused) || !strings.Contains(err.Error(), `"forger"`) {
		t.Errorf("acceptor says %v, want a refusal that names the forger", err)
	}
}

// A proof heard in one handshake is of no use in the next.
//
// Promise: authentication.
func TestHelloReplay(t *testing.T) {
	a, b := identity("a", "run", testSecret), identity("b", "run", testSecret)
	var said bytes.Buffer
	x, y := net.Pipe()
	go func() {
		defer y.Close()
		b.Accept(y, true)
	}()
	if _, err := a.Dial(tee{x, &said}, Stream); err != nil {
		t.Fatal(err)
	}
	x.Close()
	kind, _, err := b.Accept(struct {
		io.Reader
		io.Writer
	}{&said, io.Discard}, true)
	if err == nil {
		t.Errorf("a replayed hello of kind %d was accepted", kind)
	}
}

// A tee copies what is written.
type tee struct {
	io.ReadWriter
	copy io.Writer
}

func (t tee) Write(b []byte) (int, error) {
	t.copy.Write(b)
	return t.ReadWriter.Write(b)
}

// A peer of another version is named on both sides: one of version 4, and one whose bodies hold
// anything.
//
// This assumes that all versions begin their hello in the same way.
//
// Promise: authentication.
func TestHelloVersion(t *testing.T) {
	ours := identity("a", "run", testSecret)
	theirs := message(4, Stream, "\x03run\x01b"+strings.Repeat("?", startBytes+32))

	var out bytes.Buffer
	_, _, err := ours.Accept(pair{bytes.NewReader(theirs), &out}, true)
	if err == nil || !strings.Contains(err.Error(), "speaks version 4, not 14") {
		t.Errorf("acceptor says %v", err)
	}
	if !bytes.Equal(out.Bytes(), message(14, refusal, "run")) {
		t.Errorf("it was answered %q", out.Bytes())
	}

	_, _, err = ours.Accept(pair{bytes.NewReader(message(15, 77, "nobody knows")), io.Discard}, true)
	if err == nil || !strings.Contains(err.Error(), "speaks version 15, not 14") {
		t.Errorf("acceptor says %v", err)
	}

	_, err = ours.Dial(pair{bytes.NewReader(message(4, refusal, "run")), io.Discard}, Probe)
	if err == nil || !strings.Contains(err.Error(), "speaks version 4 and this program version 14") {
		t.Errorf("dialer says %v", err)
	}
}

type pair struct {
	io.Reader
	io.Writer
}

// A stranger is recognised by its first byte: it may be waiting for us.
func TestHelloStranger(t *testing.T) {
	r, w := io.Pipe()
	defer w.Close()
	go w.Write([]byte("SSH-2.0-OpenSSH_9.9\r\n")) // and then waits
	_, err := identity("a", "run", testSecret).Dial(pair{r, io.Discard}, Probe)
	if !errors.Is(err, handshake.ErrStranger) || !strings.Contains(err.Error(), "SSH") {
		t.Errorf("got %v, want a stranger that says SSH", err)
	}
}

// Nobody gets past the handshake with bytes made up beforehand.
//
// Promise: hostile traffic.
func FuzzHandshake(f *testing.F) {
	d := identity("a", "run", testSecret)
	f.Fuzz(func(t *testing.T, b []byte) {
		if kind, _, err := d.Accept(pair{bytes.NewReader(b), io.Discard}, true); err == nil && kind != Probe {
			t.Fatalf("accepted a stream that says %q", b)
		}
		if w, err := d.Dial(pair{bytes.NewReader(b), io.Discard}, Stream); err == nil {
			t.Fatalf("was welcomed, %+v, by %q", w, b)
		}
	})
}

// The ringrun command may be of another build than the program, and says and expects these bytes.
func TestWire(t *testing.T) {
	if got := []byte{Stream, Probe, Hold, Control, ticket, credential, handshake.Expired, Service, Keep, Relay, Answer, signature, Ledger, Echo}; !bytes.Equal(got, []byte{1, 2, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17}) {
		t.Errorf("kinds %v", got)
	}
	a, b := identity("a", "run", testSecret), identity("b", "run", testSecret)
	var dialer, acceptor bytes.Buffer
	x, y := net.Pipe()
	var accepted sync.WaitGroup
	accepted.Go(func() { b.Accept(tee{y, &acceptor}, true) })
	a.Dial(tee{x, &dialer}, Control)
	x.Close()
	accepted.Wait()
	sum := func(purpose string, said ...[]byte) []byte {
		m := hmac.New(sha256.New, trust.DeriveKey([]byte(testSecret), "hello", "run"))
		m.Write(append([]byte(purpose+"\x00"), slices.Concat(said...)...))
		return m.Sum(nil)
	}
	withNonce := func(body string, sent bytes.Buffer) string { return body + sent.String()[11+len(body):][:32] }
	hello := message(4, Control, withNonce("\x03run\x01a"+string(a.start[:]), dialer))
	welcome := message(4, challenge, withNonce("\x01\x01b"+string(b.start[:]), acceptor)+string(make([]byte, 32)))
	open := welcome[:len(welcome)-32]
	copy(welcome[len(open):], sum("acceptor", hello, open))
	if want := slices.Concat(hello, message(4, proof, string(sum("dialer", hello, welcome)))); !bytes.Equal(dialer.Bytes(), want) {
		t.Errorf("the dialer says %x, want %x", dialer.Bytes(), want)
	}
	if !bytes.Equal(acceptor.Bytes(), welcome) {
		t.Errorf("the acceptor says %x, want %x", acceptor.Bytes(), welcome)
	}
}
