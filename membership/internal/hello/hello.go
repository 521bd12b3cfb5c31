// Package hello applies package membership/handshake to a peer's gossip port. The dialer's first
// message, the hello, names the kind of stream that it wants, and both ends send their ID and a
// random value that identifies this start of the process. A dialer with a ticket (an expiring
// invitation) receives the secret of the run.
package hello

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
)

// An Identity holds this peer's ID and keys for handshakes.
type Identity struct {
	ID     string
	party  handshake.Party
	start  [startBytes]byte // random
	secret []byte           // sent to dialers that have a valid ticket
}

// The kinds of messages. They share their numbers with those of handshake.Gossip.
const (
	Stream  = 1                 // a hello: gossip follows
	Probe   = handshake.Probe   // who are you?
	Hold    = 6                 // nothing follows: the dialer waits for the stream to end
	Control = handshake.Control // TLS and HTTP follow
	ticket  = handshake.Ticket  // the acceptor sends the secret, see Redeem
	secret  = 9                 // not a hello: the message that carries the secret
	Service = 11                // the name of a service follows
	Keep    = 12                // TLS follows, and the frames of a connection that package relay keeps
	Relay   = 13                // a question of package relay about an address follows
	Answer  = 14                // a token follows, and then the stream that the acceptor has asked for with it
)

// startBytes is the size of the random value that identifies one start of a process.
const startBytes = 16

// New returns the Identity of a process that has just started.
func New(run, id string, secret []byte) *Identity {
	d := &Identity{ID: id, secret: secret, party: handshake.Party{
		Format: handshake.Gossip, Run: run, ID: id, Key: DeriveKey(secret, "hello", run),
		TicketKey: func(until int64) []byte { return TicketKey(secret, run, until) },
	}}
	rand.Read(d.start[:]) // never fails
	return d
}

// DeriveKey makes the key for one purpose of one run out of the secret.
func DeriveKey(secret []byte, purpose, run string) []byte {
	m := hmac.New(sha256.New, secret)
	fmt.Fprintf(m, "ringrun membership %s\x00%s", purpose, run)
	return m.Sum(nil)
}

// A Welcome is an acceptor's answer. On the wire it is a byte for Grouped, the ID, and start.
type Welcome struct {
	Grouped bool // the acceptor belongs to a group that was founded
	ID      string
	start   [startBytes]byte
}

// Is reports whether w came from this peer itself.
func (d *Identity) Is(w Welcome) bool { return w.start == d.start }

// Dial is the dialer's part. The welcome that it returns is authentic.
func (d *Identity) Dial(rw io.ReadWriter, kind byte) (Welcome, error) {
	s, err := d.party.Dial(rw, handshake.Hello{Kind: kind, Extra: d.start[:]})
	if err != nil {
		return Welcome{}, explain(err, d.party.Run, kind)
	}
	id, start := handshake.CutName(s.Answer[min(1, len(s.Answer)):])
	if len(start) != startBytes || s.Answer[0] > 1 {
		return Welcome{}, &MismatchError{Text: "it said hello in a way that cannot be read"}
	}
	return Welcome{Grouped: s.Answer[0] == 1, ID: id, start: [startBytes]byte(start)}, nil
}

// A MismatchError explains why the peer at an address is incompatible. A retry does not help.
type MismatchError struct {
	Text   string
	Ours   bool // it has our run's name nevertheless
	Theirs bool // it is of another run
}

func (e *MismatchError) Error() string { return e.Text }

// explain turns a dialer's handshake error into one with advice for the user.
func explain(err error, run string, kind byte) error {
	version := handshake.Gossip.For(kind).Version
	r, refused := errors.AsType[*handshake.Refusal](err)
	switch {
	case errors.Is(err, handshake.ErrSecret):
		return &MismatchError{Ours: true, Text: fmt.Sprintf(
			"it is of run %q too but has another secret: all peers of a run share one (RINGRUN_SECRET)", run)}
	case !refused:
		return err
	case r.Version != version:
		return &MismatchError{Ours: r.Text == run, Text: fmt.Sprintf(
			"it speaks version %d and this program version %d: use one build of ringrun everywhere", r.Version, version)}
	case r.Expired:
		return ErrExpired
	case r.Text != run:
		return &MismatchError{Theirs: true, Text: fmt.Sprintf(
			"it is of run %q, and this peer of run %q: check the address, and that both have the same secret and RINGRUN_RUN", r.Text, run)}
	}
	return &MismatchError{Text: "it refuses this peer without saying why"}
}

// Accept is the acceptor's part. It returns the kind of the dialer's hello and its ID, which is
// authenticated unless the kind is Probe. handshake.Blame turns its errors into log text.
func (d *Identity) Accept(rw io.ReadWriter, grouped bool) (kind byte, id string, err error) {
	s, err := d.party.Accept(rw, func(h handshake.Hello) ([]byte, error) {
		if len(h.Extra) != startBytes || !slices.Contains([]byte{Stream, Probe, Hold, Control, Service, Keep, Relay, Answer, ticket}, h.Kind) {
			return nil, handshake.ErrStranger
		}
		if h.Kind == ticket && time.Now().Unix() >= h.Until {
			expired := &handshake.Rejection{Report: fmt.Sprintf("somebody with a ticket that has expired at %v", time.Unix(h.Until, 0))}
			return nil, errors.Join(expired, d.party.For(ticket).Write(rw, handshake.Expired, nil))
		}
		welcome := []byte{0}
		if grouped {
			welcome[0] = 1
		}
		return append(handshake.AppendName(welcome, d.ID), d.start[:]...), nil
	})
	if err != nil {
		return 0, "", err
	}
	if s.Kind == ticket {
		err = d.party.For(ticket).Write(rw, secret, ticketCipher(s).Seal(nil, make([]byte, 12), d.secret, nil))
	}
	return s.Kind, s.ID, err
}

// TicketKey derives the key of a ticket that expires at the Unix time until.
func TicketKey(secret []byte, run string, until int64) []byte {
	return DeriveKey(DeriveKey(secret, "ticket", run), fmt.Sprint(until), run)
}

// ErrExpired reports that a ticket has expired by the acceptor's clock.
var ErrExpired = errors.New("the ticket has expired")

// Redeem shows a ticket to a peer, and returns the secret of the run.
func Redeem(rw io.ReadWriter, run string, key []byte, until int64) ([]byte, error) {
	party := handshake.Party{Format: handshake.Gossip, Run: run, ID: "ticket", Key: key}
	s, err := party.Dial(rw, handshake.Hello{Kind: ticket, Until: until, Extra: make([]byte, startBytes)})
	if err != nil {
		return nil, explain(err, run, ticket)
	}
	sealed, err := party.For(ticket).Read(rw, secret)
	if err != nil {
		return nil, err
	}
	return ticketCipher(s).Open(nil, make([]byte, 12), sealed, nil)
}

// ticketCipher returns the cipher that encrypts the secret. Its key derives from both nonces and is
// used once, so a fixed GCM nonce is safe.
func ticketCipher(s *handshake.Session) cipher.AEAD {
	block, _ := aes.NewCipher(s.Sum("secret")) // cannot fail with a 32-byte key
	a, _ := cipher.NewGCM(block)               // cannot fail with AES
	return a
}

// DialTCP dials addr, and treats a TCP self-connection as refused.
func DialTCP(ctx context.Context, addr string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err == nil && c.LocalAddr().String() == c.RemoteAddr().String() {
		// Where nobody listens, a port of this host's range for outgoing
		// connections can be connected to itself.
		c.Close()
		return nil, fmt.Errorf("dial %s: %w", addr, syscall.ECONNREFUSED)
	}
	return c, err
}

// ErrMute reports that a peer accepted the connection but did not answer in time.
var ErrMute = errors.New("it takes the connection and says nothing")

// Within calls talk, and interrupts it by closing c if ctx ends first; the error then wraps ErrMute.
func Within(ctx context.Context, c io.Closer, talk func() error) error {
	closed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(closed)
		c.Close()
	})
	err := talk()
	if !stop() {
		<-closed
		err = fmt.Errorf("%w: %w", ErrMute, context.Cause(ctx))
	}
	return err
}
