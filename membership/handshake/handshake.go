// Package handshake implements the mutual authentication that begins every connection between two
// peers, at the gossip port and on the links of a ring. Each end proves that it knows a key of
// the run, and a dialer that is refused learns why.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// The two ends exchange these messages:
//
//	dialer                                    acceptor
//	  | hello ---------------------------------> |  version, run, ID, extra, nonce
//	  | <----------------- challenge, or refusal |  answer, nonce, proof
//	  |                                          |  a probe ends here
//	  | proof ---------------------------------> |
//
// A proof is an HMAC-SHA256 over the transcript so far, both nonces included. The two users of the
// package differ in the extra and the answer: see membership/internal/hello and ring/internal/accept.
// It is exported only so that both can import it.
//
// The messages are not encrypted: an observer learns the version, the name of the run, the IDs and, on a link, the
// number of the view. Nothing beyond the hello and the proof is parsed before the dialer has authenticated.
package handshake

import (
	"cmp"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/strangers"
)

// A Party is one end of a handshake. It sets no deadlines: that is left to the caller.
type Party struct {
	Format
	Run, ID string
	Key     []byte // of the proofs
	// KeyFor, if set, returns the key that an acceptor uses after a hello, or nil for Key.
	KeyFor func(Hello) []byte
}

// A Session is a handshake that has succeeded.
type Session struct {
	Hello
	Said   []byte        // the hello as it was sent
	Answer []byte        // of the acceptor
	RTT    time.Duration // about how long a round trip takes

	format     Format
	key        []byte
	transcript []byte // what the proofs cover
}

const (
	nonceBytes = 32
	proofBytes = sha256.Size
)

// ErrSecret reports to a dialer that the acceptor's proof is wrong.
var ErrSecret = errors.New("it has another secret")

// Dial is the dialer's part; it fills in Run and ID of the hello. Its error is a [*Refusal],
// [ErrSecret], [ErrStranger], or that of the connection.
func (p Party) Dial(rw io.ReadWriter, h Hello) (*Session, error) {
	h.Run, h.ID, p.Format = p.Run, p.ID, p.For(h.Kind)
	said := p.encodeHello(h, newNonce())
	s := &Session{Hello: h, Said: said, format: p.Format, key: p.Key, transcript: said}
	sent := time.Now()
	if _, err := rw.Write(s.transcript); err != nil {
		return nil, err
	}
	body, err := p.Read(rw, p.challenge)
	if err != nil {
		return nil, err
	}
	s.RTT = time.Since(sent)
	n := len(body) - nonceBytes - proofBytes
	if n < 0 {
		return nil, stranger(body)
	}
	s.Answer = body[:n]
	if !hmac.Equal(body[n+nonceBytes:], s.addChallenge(body[:n+nonceBytes])) {
		return nil, ErrSecret
	}
	if h.Kind == Probe {
		return s, nil
	}
	return s, p.Write(rw, p.proof, s.Sum("dialer"))
}

// Accept is the acceptor's part. If version and run match, it calls answer with the Session so far, whose
// hello is not authenticated yet; answer may refuse it by returning a [*Rejection]. After a hello of kind
// Probe the dialer has proved nothing.
func (p Party) Accept(rw io.ReadWriter, answer func(*Session) ([]byte, error)) (*Session, error) {
	s, err := p.accept(rw, answer)
	if r, ok := errors.AsType[*Rejection](err); ok && r.Reason != "" {
		p.Refuse(rw, r.Reason)
	}
	return s, err
}

// accept sets the Format of p to that of the hello.
func (p *Party) accept(rw io.ReadWriter, answer func(*Session) ([]byte, error)) (*Session, error) {
	h, said, err := p.readHello(rw)
	if err != nil {
		return nil, errors.Join(errNoHello, err)
	}
	if p.Format = p.For(h.Kind); h.Run != p.Run {
		return nil, &Rejection{
			Reason: fmt.Sprintf("you belong to run %q, this is run %q", h.Run, p.Run),
			Report: fmt.Sprintf("peer %q of another run, %q, not %q", h.ID, h.Run, p.Run),
		}
	}
	s := &Session{Hello: h, Said: said, format: p.Format, key: p.Key, transcript: said}
	if s.Answer, err = answer(s); err != nil {
		return nil, err
	}
	if p.KeyFor != nil {
		if key := p.KeyFor(h); key != nil {
			s.key = key
		}
	}
	open := slices.Concat(s.Answer, newNonce())
	sent := time.Now()
	if err := p.Write(rw, p.challenge, append(open, s.addChallenge(open)...)); err != nil {
		return nil, err
	}
	if h.Kind == Probe {
		return s, nil
	}
	proof, err := p.Read(rw, p.proof)
	if err != nil {
		return nil, err
	}
	s.RTT = time.Since(sent)
	if !hmac.Equal(proof, s.Sum("dialer")) {
		r := &Rejection{Report: fmt.Sprintf("peer %q, which has another secret", h.ID)}
		if p.link { // at the gossip port the dialer expects no further message of the handshake
			r.Reason = "your secret is not the secret of run " + p.Run
		}
		return nil, r
	}
	return s, nil
}

// addChallenge adds the answer and the nonce of a challenge to the transcript, and returns the
// acceptor's proof. At the gossip port the head of that message and the proof are added as well.
func (s *Session) addChallenge(open []byte) (proof []byte) {
	f := s.format
	if f.link {
		s.transcript = append(s.transcript, open...)
		return s.Sum("acceptor")
	}
	s.transcript = slices.Concat(s.transcript, f.head(f.challenge, len(open)+proofBytes), open)
	proof = s.Sum("acceptor")
	s.transcript = append(s.transcript, proof...)
	return proof
}

// Sum derives 32 bytes for a purpose, such as a key, that only the two ends know and that are unique
// to this handshake. The proofs use the purposes "acceptor" and "dialer".
func (s *Session) Sum(purpose string) []byte {
	m := hmac.New(sha256.New, s.key)
	io.WriteString(m, s.format.label+purpose+"\x00")
	m.Write(s.transcript)
	return m.Sum(nil)
}

func newNonce() []byte {
	n := make([]byte, nonceBytes)
	rand.Read(n) // never fails
	return n
}

// A Rejection is the error of an acceptor that refuses a dialer.
type Rejection struct {
	Reason string // for the dialer; "": no refusal is sent
	Report string // for the acceptor's log; "": not worth a line
}

func (r *Rejection) Error() string { return "refused " + cmp.Or(r.Report, "a peer: "+r.Reason) }

// Refuse sends a refusal. It ignores write errors, since the connection is closed next.
func (p Party) Refuse(w io.Writer, reason string) {
	if !p.link {
		reason = p.Run
	}
	p.Write(w, p.refusal, []byte(reason[:min(len(reason), maxReason)]))
}

var errNoHello = errors.New("no hello")

// Blame returns the text that an acceptor logs for an error of Accept. It returns "" if the dialer
// may be a peer that cancelled its dial, or if this end closed the connection.
func Blame(err error) string {
	if r, ok := errors.AsType[*Rejection](err); ok {
		return r.Report
	}
	switch {
	case errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, net.ErrClosed):
		return ""
	case errors.Is(err, errNoHello) || errors.Is(err, ErrStranger):
		return strangers.NoHello
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "no proof of the secret"
	}
	return ""
}
