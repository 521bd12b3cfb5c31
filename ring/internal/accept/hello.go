package accept

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/lobby"
)

// A hello is what the dialer of a link adds to the handshake (package membership/handshake): to
// whom it wants to talk, on which edge, and whether under TLS. The acceptor answers with one byte, its
// own Privacy. The proofs cover both, so nobody between the two can talk them out of TLS.
//
//	dialer                                    acceptor
//	  | handshake <----------------------------> |
//	  |                                          |  … until the edge is accepted
//	  | <-------------------- welcome, or refusal|
//	  | going ---------------------------------> |
//	  | TLS, if that was agreed <--------------> |
//	  | what the transport has to say            |
//
// Welcome and going are the transport's to send. Where the end that accepts an edge cannot be dialed,
// that end connects, and says so in the hello: it calls back.
type hello struct {
	to      string
	epoch   uint64
	lane    uint16
	privacy Privacy
	back    bool // the sender accepts this edge, and the receiver dials it
}

// MaxName is the longest that the ID of a peer or the name of a run may be.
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
	return b
}

func parseHello(b []byte) (hello, error) {
	to, b := handshake.CutName(b)
	if len(b) != 8+2+1+1 || Privacy(b[10]) > Never || b[11] > 1 {
		return hello{}, ErrStranger
	}
	return hello{to, binary.BigEndian.Uint64(b), binary.BigEndian.Uint16(b[8:]), Privacy(b[10]), b[11] == 1}, nil
}

// Conn is a connection to a peer that has proved itself.
type Conn struct {
	net.Conn
	// Encrypted reports that the two have agreed to speak TLS after the going.
	Encrypted bool
	// Name is that of this handshake, which no other has: TLS must be bound to
	// it, or somebody between the two could join the ends of two connections.
	Name string
	// RTT is about how long it takes from here to the peer and back.
	RTT time.Duration
}

func newConn(conn net.Conn, s *handshake.Session, encrypted bool) *Conn {
	return &Conn{conn, encrypted, hex.EncodeToString(s.Sum("tls")), s.RTT}
}

func (c *Config) party() handshake.Party {
	return handshake.Party{Format: handshake.Link(c.Transport, c.Magic), Run: c.Run, ID: c.ID, Key: c.Secret}
}

// introduce is the dialer's part of the handshake.
func (c *Config) introduce(conn net.Conn, e ring.Edge, back bool) (*Conn, error) {
	h := hello{e.Peer, e.Epoch, uint16(e.Lane), c.privacy(conn), back}
	s, err := c.party().Dial(conn, handshake.Hello{Extra: h.encode()})
	switch {
	case errors.Is(err, handshake.ErrSecret):
		return nil, &RefusedError{Reason: "its secret is not the secret of run " + c.Run}
	case err != nil:
		return nil, refused(err)
	case len(s.Answer) != 1:
		return nil, ErrStranger
	}
	encrypted, ok := agree(h.privacy, Privacy(s.Answer[0]))
	if !ok { // it would have refused
		return nil, ErrStranger
	}
	return newConn(conn, s, encrypted), nil
}

// greet is the acceptor's part. It returns for which edge the dialer has come.
func (c *Config) greet(conn net.Conn) (slotKey, *Conn, error) {
	conn.SetDeadline(time.Now().Add(StrangerTime))
	var key slotKey
	var encrypted, ok bool
	s, err := c.party().Accept(conn, func(from handshake.Hello) ([]byte, error) {
		h, err := parseHello(from.Extra)
		if err != nil {
			return nil, err
		}
		if h.to != c.ID { // one of ours with an old address: not worth a report
			return nil, &handshake.Rejection{Reason: fmt.Sprintf("you look for peer %q, this is peer %q", h.to, c.ID)}
		}
		own := c.privacy(conn)
		if encrypted, ok = agree(own, h.privacy); !ok {
			return nil, &handshake.Rejection{Reason: disagreement(h.privacy), Report: fmt.Sprintf("%q and this peer differ in TLS", from.ID)}
		}
		key = slotKey{ring.Edge{Self: h.to, Peer: from.ID, Epoch: h.epoch, Lane: int(h.lane)}, h.back}
		return []byte{byte(own)}, nil
	})
	if err != nil {
		return key, nil, err
	}
	conn.SetDeadline(time.Time{})
	return key, newConn(conn, s, encrypted), nil
}

// Privacy is what one end wants of a connection.
type Privacy uint8

const (
	Either Privacy = iota // encrypted, if the other end wants it
	Always                // encrypted, or there is no link
	Never                 // in the clear, or there is no link
)

// agree returns what becomes of a connection whose ends want a and b.
func agree(a, b Privacy) (encrypted, ok bool) {
	encrypted = a == Always || b == Always
	return encrypted, !encrypted || a != Never && b != Never
}

// disagreement tells a dialer that wants some Privacy why it cannot have that.
func disagreement(dialer Privacy) string {
	if dialer == Always {
		return "you want links encrypted, this peer wants them in the clear: use one setting of TLS everywhere"
	}
	return "you want links in the clear, this peer wants them encrypted: use one setting of TLS everywhere"
}

// The kinds of the two messages after the handshake. They have no body.
const (
	Welcome byte = 4 // of the acceptor: the link is wanted now
	Going   byte = 5 // of the dialer: it is still there

	// HeadBytes is the size of such a message: its kind, and the size of the body in two bytes.
	HeadBytes = 3
)

// messages is their format, which is the same for all transports.
var messages = handshake.Link("", "")

// Agree exchanges welcome and going.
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

// Expect reads a welcome or a going, and not a byte more. A refusal is a *RefusedError.
func Expect(r io.Reader, kind byte) error {
	body, err := messages.Read(r, kind)
	if len(body) > 0 {
		return ErrStranger
	}
	return refused(err)
}

// ErrStranger reports bytes that no peer would have sent.
var ErrStranger = handshake.ErrStranger

// A RefusedError says why the peer at the other end wants no link.
type RefusedError = lobby.RefusedError

// refused turns a refusal into a *RefusedError, and leaves other errors as they are.
func refused(err error) error {
	if r, ok := errors.AsType[*handshake.Refusal](err); ok {
		return &RefusedError{Reason: r.Text}
	}
	return err
}
