package accept

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/ring"
)

// The protocol that opens a link: the handshake of package membership/handshake, in which both ends
// prove that they know the run's secret, and then two short messages, Welcome and Going, by which
// they confirm that both still want the link.

// A hello is the dialer's payload in the handshake: the peer that it wants, the edge, and its wish
// for TLS. The acceptor answers with one byte, its own Privacy. The authentication covers both, so
// an attacker in between cannot turn TLS off.
//
//	dialer                                    acceptor
//	  | handshake <----------------------------> |
//	  |                                          |  … until the edge is accepted
//	  | <-------------------- welcome, or refusal|
//	  | going ---------------------------------> |
//	  | TLS, if that was agreed <--------------> |
//	  | the transport's own data                 |
//
// The transport sends Welcome and Going. If the acceptor of an edge cannot be dialed, it calls back:
// it opens the connection itself, and sets back in the hello.
type hello struct {
	to      string
	epoch   uint64
	lane    uint16
	privacy Privacy
	back    bool   // the sender accepts this edge, and the receiver dials it
	further uint16 // see Further; it is sent only if it is not 0
}

// laneBits is the width of a lane's number. In an Edge the number of a further connection lies above it.
const laneBits = 16

// Further returns the edge under which a link's further connection of a number is opened. Numbers count from 1, and
// recur after 32,767 connections.
func Further(e ring.Edge, number int) ring.Edge {
	e.Lane |= ((number-1)%math.MaxInt16 + 1) << laneBits
	return e
}

// MaxName is the maximum length of a peer's ID or a run's name.
const MaxName = 255

// encode returns the fields in their order; integers are big-endian.
func (h hello) encode() []byte {
	b := handshake.AppendName(nil, h.to)
	b = binary.BigEndian.AppendUint64(b, h.epoch)
	b = binary.BigEndian.AppendUint16(b, h.lane)
	b = append(b, byte(h.privacy), 0)
	if h.back {
		b[len(b)-1] = 1
	}
	if h.further != 0 {
		b = binary.BigEndian.AppendUint16(b, h.further)
	}
	return b
}

func parseHello(b []byte) (hello, error) {
	to, b := handshake.CutName(b)
	const fixedBytes = 8 + 2 + 1 + 1
	var further uint16
	if len(b) == fixedBytes+2 {
		further = binary.BigEndian.Uint16(b[fixedBytes:])
		if further != 0 && further <= math.MaxInt16 {
			b = b[:fixedBytes]
		}
	}
	if len(b) != fixedBytes || Privacy(b[10]) > Never || b[11] > 1 {
		return hello{}, ErrStranger
	}
	return hello{to, binary.BigEndian.Uint64(b), binary.BigEndian.Uint16(b[8:]), Privacy(b[10]), b[11] == 1, further}, nil
}

// Conn is a connection to an authenticated peer.
type Conn struct {
	net.Conn
	// Encrypted reports that both ends have agreed to start TLS after Going.
	Encrypted bool
	// Name uniquely identifies this handshake. TLS must be bound to it, or an
	// attacker in between could splice two connections.
	Name string
	// RTT is the approximate round-trip time to the peer.
	RTT time.Duration
}

func newConn(conn net.Conn, s *handshake.Session, encrypted bool) *Conn {
	return &Conn{conn, encrypted, hex.EncodeToString(s.Sum("tls")), s.RTT}
}

func (c *Config) party() handshake.Party {
	return handshake.Party{
		Format: handshake.Link(c.Transport, c.Magic), Run: c.Run, ID: c.ID, Key: c.Secret,
		KeyFor: func(h handshake.Hello) []byte { return c.key(h.ID) },
	}
}

func (c *Config) key(peer string) []byte {
	if c.KeyFor != nil {
		if key := c.KeyFor(peer); key != nil {
			return key
		}
	}
	return c.Secret
}

// dialHandshake is the dialer's part of the handshake.
func (c *Config) dialHandshake(conn net.Conn, e ring.Edge, back bool) (*Conn, error) {
	h := hello{e.Peer, e.Epoch, uint16(e.Lane), c.privacy(conn, e.Peer), back, uint16(e.Lane >> laneBits)}
	p := c.party()
	p.Key = c.key(e.Peer)
	s, err := p.Dial(conn, handshake.Hello{Extra: h.encode()})
	switch {
	case errors.Is(err, handshake.ErrSecret):
		return nil, &RefusedError{Reason: "its secret is not the secret of run " + c.Run}
	case err != nil:
		return nil, refused(err)
	case len(s.Answer) != 1:
		return nil, ErrStranger
	}
	encrypted, ok := agree(h.privacy, Privacy(s.Answer[0]))
	if !ok { // a real peer would have refused
		return nil, ErrStranger
	}
	return newConn(conn, s, encrypted), nil
}

// acceptHandshake is the acceptor's part. It returns the edge that the dialer wants.
func (c *Config) acceptHandshake(conn net.Conn) (slotKey, *Conn, error) {
	conn.SetDeadline(time.Now().Add(HandshakeTime))
	var key slotKey
	var encrypted, ok bool
	s, err := c.party().Accept(conn, func(from *handshake.Session) ([]byte, error) {
		h, err := parseHello(from.Extra)
		if err != nil {
			return nil, err
		}
		if h.to != c.ID { // a peer of this run that used a stale address: not worth a report
			return nil, &handshake.Rejection{Reason: fmt.Sprintf("the connection is meant for peer %q, but this is peer %q", h.to, c.ID)}
		}
		own := c.privacy(conn, from.ID)
		if encrypted, ok = agree(own, h.privacy); !ok {
			return nil, &handshake.Rejection{Reason: disagreement(h.privacy), Report: fmt.Sprintf("%q and this peer have different TLS settings", from.ID)}
		}
		key = slotKey{ring.Edge{Self: h.to, Peer: from.ID, Epoch: h.epoch, Lane: int(h.further)<<laneBits | int(h.lane)}, h.back}
		return []byte{byte(own)}, nil
	})
	if err != nil {
		return key, nil, err
	}
	conn.SetDeadline(time.Time{})
	return key, newConn(conn, s, encrypted), nil
}

// Privacy is one end's setting for the encryption of a connection.
type Privacy uint8

const (
	Either Privacy = iota // encrypted, if the other end wants it
	Always                // encrypted, or there is no link
	Never                 // in the clear, or there is no link
)

// agree reports whether ends with the settings a and b use encryption, and whether they are compatible.
func agree(a, b Privacy) (encrypted, ok bool) {
	encrypted = a == Always || b == Always
	return encrypted, !encrypted || a != Never && b != Never
}

// disagreement returns the refusal for a dialer whose Privacy conflicts with ours.
func disagreement(dialer Privacy) string {
	if dialer == Always {
		return "the dialing peer encrypts its links, but the accepting peer does not: use one setting of TLS everywhere"
	}
	return "the accepting peer encrypts its links, but the dialing peer does not: use one setting of TLS everywhere"
}

// The kinds of the two messages after the handshake. They have no body.
const (
	Welcome byte = 4 // from the acceptor: the link is wanted now
	Going   byte = 5 // from the dialer: it is still waiting

	// HeadBytes is the size of such a message: its kind, and the size of the body in two bytes.
	HeadBytes = 3
)

// messages is their format, which is the same for all transports.
var messages = handshake.Link("", "")

// Agree exchanges Welcome and Going.
func Agree(ctx context.Context, conn net.Conn, dialed bool) error {
	return Within(ctx, conn, func() error {
		if dialed {
			if err := Expect(conn, Welcome); err != nil {
				return err
			}
			return messages.Write(conn, Going, nil)
		}
		if err := messages.Write(conn, Welcome, nil); err != nil {
			return err
		}
		return Expect(conn, Going)
	})
}

// Expect reads a Welcome or a Going, and not a byte more. A refusal is a *RefusedError.
func Expect(r io.Reader, kind byte) error {
	body, err := messages.Read(r, kind)
	if len(body) > 0 {
		return ErrStranger
	}
	return refused(err)
}

// ErrStranger reports bytes that no peer would have sent.
var ErrStranger = handshake.ErrStranger

// A RefusedError reports why the peer at the other end refused a link.
type RefusedError struct {
	Transport string
	Addr      string
	Reason    string
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("%s: refused by %s: %s", e.Transport, e.Addr, e.Reason)
}

// refused turns a refusal into a *RefusedError, and leaves other errors as they are.
func refused(err error) error {
	if r, ok := errors.AsType[*handshake.Refusal](err); ok {
		return &RefusedError{Reason: r.Text}
	}
	return err
}
