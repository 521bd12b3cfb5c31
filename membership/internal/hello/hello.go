// Package hello applies package membership/handshake to a peer's gossip port. The dialer's first
// message, the hello, names the kind of stream that it wants, and both ends send their ID and a
// random value that identifies this start of the process.
//
// The handshake shows only that the other end has been let into the run. So each end also signs it with its own key:
// the acceptor in its answer, and the dialer in a message right after its proof, which costs no round trip. A control
// stream leaves that to the TLS that follows. A dialer with a ticket has no key yet, and gets one (ticket.go).
package hello

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/trust"
)

// An Identity holds this peer's ID and keys for handshakes.
type Identity struct {
	*trust.Keys
	// Compare, if set, merges the Ledger with those of the owner's other peers; see trust.Keys.Use.
	Compare atomic.Pointer[func()]

	party handshake.Party
	start [startBytes]byte // random
}

// The kinds of messages. They share their numbers with those of handshake.Gossip.
const (
	Stream     = 1                 // a hello: gossip follows
	Probe      = handshake.Probe   // who are you?
	Hold       = 6                 // nothing follows: the dialer waits for the stream to end
	Control    = handshake.Control // TLS and HTTP follow
	ticket     = handshake.Ticket  // the acceptor sends a credential, see Redeem
	credential = 9                 // not a hello: the message that carries it
	Service    = 11                // the name of a service follows
	Keep       = 12                // TLS follows, and the frames of a connection that package relay keeps
	Relay      = 13                // a question of package relay about an address follows
	Answer     = 14                // a token follows, and then the stream that the acceptor has asked for with it
	signature  = 15                // not a hello: the dialer's signature
	Ledger     = 16                // the dialer's ledger follows, and then the acceptor's
	Echo       = 17                // the acceptor sends back what follows
)

// startBytes is the size of the random value that identifies one start of a process.
const startBytes = 16

// New returns the Identity of a process that has just started. secret is for trust.Parse.
func New(run, id string, secret []byte) *Identity {
	d := &Identity{Keys: trust.NewKeys(trust.Parse(secret, run), id)}
	d.party = handshake.Party{Format: handshake.Gossip, Run: run, ID: d.ID, Key: d.Hello, KeyFor: d.ticketKey}
	rand.Read(d.start[:]) // never fails
	return d
}

// A Welcome is an acceptor's answer. On the wire it is a byte for Grouped, the ID, start, and the signature.
// A forgotten guest gets the byte shutOut instead, and the entry of the ledger that says so.
// After its first training an acceptor puts the byte later and 4 bytes for Earlier in front, except on a control stream.
type Welcome struct {
	Grouped bool // the acceptor belongs to a group that was founded
	Earlier int  // the number of trainings that the acceptor has completed
	ID      string
	start   [startBytes]byte
}

const (
	shutOut = 2
	later   = 3
)

// cutEarlier returns Welcome.Earlier, and the rest of an answer.
func cutEarlier(answer []byte) (earlier int, rest []byte) {
	if len(answer) < 5 || answer[0] != later {
		return 0, answer
	}
	return int(binary.BigEndian.Uint32(answer[1:])), answer[5:]
}

// Is reports whether w came from this peer itself.
func (d *Identity) Is(w Welcome) bool { return w.start == d.start }

// Dial is the dialer's part. The welcome that it returns is authentic; for the kind Control the caller must check
// its ID by TLS.
func (d *Identity) Dial(rw io.ReadWriter, kind byte) (Welcome, error) {
	s, err := d.party.Dial(rw, handshake.Hello{Kind: kind, Extra: d.start[:]})
	if err != nil {
		return Welcome{}, explain(err, d.Run, kind)
	}
	if len(s.Answer) > 0 && s.Answer[0] == shutOut && d.Ledger.Merge(s.Answer[1:]) == nil && d.Ledger.Forgotten(d.ID) {
		return Welcome{}, &MismatchError{Ours: true, Text: trust.ErrForgotten.Error(), cause: trust.ErrForgotten}
	}
	earlier, answer := cutEarlier(s.Answer)
	id, rest := handshake.CutName(answer[min(1, len(answer)):])
	if len(rest) < startBytes || answer[0] > 1 {
		return Welcome{}, &MismatchError{Text: "its handshake message cannot be parsed"}
	}
	w, signed := Welcome{Grouped: answer[0] == 1, Earlier: earlier, ID: id, start: [startBytes]byte(rest)}, rest[startBytes:]
	if kind == Control {
		return w, nil
	}
	welcome := s.Answer[:len(s.Answer)-len(signed)]
	if err := d.check(id, "acceptor", slices.Concat(s.Said, welcome), signed, false); err != nil {
		return Welcome{}, &MismatchError{Text: fmt.Sprintf("it claims to be %q, but %v", id, err)}
	}
	if kind == Probe {
		return w, nil
	}
	return w, d.party.Write(rw, signature, d.Sign("dialer", s.Sum("signature")))
}

// check returns an error unless a signature is that of the peer with an ID, and that peer is still in the run.
func (d *Identity) check(id, purpose string, data, signed []byte, mayVisit bool) error {
	by, err := d.Verify(purpose, data, signed)
	if err != nil || by.ID != id || by.Until != 0 && !mayVisit {
		return trust.ErrForged
	}
	return d.Admits(by)
}

// Admits returns an error if the holder of a key is no longer in the run.
func (d *Identity) Admits(s trust.Signer) error {
	switch {
	case d.Ledger.Forgotten(s.ID):
		return trust.ErrForgotten
	case s.Until != 0 && time.Now().Unix() >= s.Until:
		return ErrExpired
	}
	return nil
}

// A MismatchError explains why the peer at an address is incompatible. A retry does not help.
type MismatchError struct {
	Text   string
	Ours   bool // it has our run's name nevertheless
	Theirs bool // it is of another run
	cause  error
}

func (e *MismatchError) Error() string { return e.Text }
func (e *MismatchError) Unwrap() error { return e.cause }

// explain turns a dialer's handshake error into one with advice for the user.
func explain(err error, run string, kind byte) error {
	version := handshake.Gossip.For(kind).Version
	r, refused := errors.AsType[*handshake.Refusal](err)
	switch {
	case errors.Is(err, handshake.ErrSecret):
		return &MismatchError{Ours: true, Text: fmt.Sprintf(
			"it also belongs to a run named %q but has another secret: all peers of a run need the same RINGRUN_SECRET", run)}
	case !refused:
		return err
	case r.Version != version:
		return &MismatchError{Ours: r.Text == run, Text: fmt.Sprintf(
			"it speaks version %d and this program version %d: use one build of ringrun everywhere", r.Version, version)}
	case r.Expired:
		return ErrExpired
	case r.Text != run:
		return &MismatchError{Theirs: true, cause: r, Text: fmt.Sprintf(
			"it belongs to run %q, and this peer to run %q: check the address, and that both have the same secret and RINGRUN_RUN", r.Text, run)}
	case kind == ticket:
		return &MismatchError{Text: "it is still starting, or is a guest's peer; only the peers of the run's owner accept tickets"}
	}
	return &MismatchError{Text: "it refuses this peer without giving a reason"}
}

// Accept is the acceptor's part. It returns the kind of the dialer's hello and its ID, or "" for the kinds that
// prove none: Probe, Control and that of a ticket. handshake.Blame turns its errors into log text.
func (d *Identity) Accept(rw io.ReadWriter, grouped bool) (kind byte, id string, err error) {
	s, err := d.party.Accept(rw, func(s *handshake.Session) ([]byte, error) {
		if s.Kind == ticket {
			return nil, d.checkTicket(rw, s.Hello, grouped)
		}
		return d.welcome(s, grouped)
	})
	switch {
	case err != nil:
		return 0, "", err
	case s.Kind == ticket:
		return s.Kind, "", d.answerTicket(rw, s)
	case s.Kind == Probe || s.Kind == Control:
		return s.Kind, "", nil
	}
	signed, err := d.party.Read(rw, signature)
	if err != nil {
		return 0, "", err
	}
	if err := d.check(s.ID, "dialer", s.Sum("signature"), signed, s.Kind == Relay); err != nil {
		return 0, "", &handshake.Rejection{Report: fmt.Sprintf("peer %q: %v", s.ID, err)}
	}
	return s.Kind, s.ID, nil
}

// welcome returns the answer to a hello. Its signature covers the dialer's nonce.
func (d *Identity) welcome(s *handshake.Session, grouped bool) ([]byte, error) {
	if len(s.Extra) != startBytes || !slices.Contains([]byte{Stream, Probe, Hold, Control, Service, Keep, Relay, Answer, Ledger, Echo}, s.Kind) {
		return nil, handshake.ErrStranger
	}
	if proof := d.Ledger.Proof(s.ID); proof != nil {
		return append([]byte{shutOut}, proof...), nil
	}
	b := []byte{0}
	if grouped {
		b[0] = 1
	}
	if b = append(handshake.AppendName(b, d.ID), d.start[:]...); s.Kind == Control {
		return b, nil
	}
	if d.Earlier() > 0 {
		b = append(binary.BigEndian.AppendUint32([]byte{later}, uint32(d.Earlier())), b...)
	}
	return append(b, d.Sign("acceptor", slices.Concat(s.Said, b))...), nil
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
var ErrMute = errors.New("it accepts the connection but sends nothing")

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
