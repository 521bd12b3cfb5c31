package handshake

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"
)

// A Format is the wire format of the handshake, which differs between the gossip port and the links
// of a ring. A message is a head and a body of at most 1 KiB. The head is one of these, with a
// 7-byte magic and a 2-byte big-endian size:
//
//	at the gossip port   | magic | version | kind | size |
//	the hello of a link  | magic | version | size |
//	later on a link      | kind | size |
//
// Heads and refusals are the same in every version, so that a version mismatch can be reported.
// The body of a refusal is the name of the refuser's run at the gossip port, and a text on a link.
type Format struct {
	// Version must be raised by any change, in this package or above, that makes two builds
	// incompatible: a peer that is refused here cannot disturb the run.
	Version byte

	magic string
	label string // prefix of the data that a proof covers
	link  bool

	challenge, refusal, proof byte // kinds of messages
}

// Gossip is the Format at the gossip port. Its version covers all protocols that peers use to train.
var Gossip = Format{Version: 14, magic: "RINGRUN", challenge: 3, refusal: 4, proof: 5}

// For returns the Format of a handshake that begins with a hello of this kind. Control requests and tickets
// have a version of their own, since the ringrun command that sends them may be of another build than the
// program.
func (f Format) For(kind byte) Format {
	switch {
	case f.link:
	case kind == Control:
		f.Version = 4
	case kind == Ticket:
		f.Version = 5
	}
	return f
}

// Link returns the Format of the links of a transport.
func Link(transport, magic string) Format {
	f := Format{Version: 4, magic: magic, label: "ringrun " + transport + " ", link: true, challenge: 1, refusal: 2, proof: 3}
	if transport == "tcp" {
		f.Version = 5 // padding follows the handshake
	}
	return f
}

// The kinds of messages at the gossip port that change the course of the handshake.
const (
	Probe   = 2  // a hello that only asks who is there
	Control = 7  // a hello after which TLS and HTTP follow
	Ticket  = 8  // the hello of a dialer that has a ticket in place of the secret
	Expired = 10 // the refusal of a ticket
)

const (
	magicBytes = 7
	maxBody    = 1 << 10
	maxReason  = 512
)

// ErrStranger reports bytes that no peer would have sent.
var ErrStranger = errors.New("it is not a ringrun peer")

func stranger(said []byte) error { return fmt.Errorf("%w: it sent %.16q", ErrStranger, said) }

// A Refusal is the error of a dialer that received a refusal instead of the expected message.
type Refusal struct {
	Version byte   // the refuser's; it may differ from ours only at the gossip port
	Expired bool   // the ticket has expired
	Text    string // the body, made safe for a terminal, since it is unauthenticated
}

func (r *Refusal) Error() string { return "refused: " + r.Text }

// Write writes a message other than the hello.
func (f Format) Write(w io.Writer, kind byte, body []byte) error {
	_, err := w.Write(append(f.head(kind, len(body)), body...))
	return err
}

// head returns the head of a message. The hello of a link is of kind 0.
func (f Format) head(kind byte, size int) (b []byte) {
	if !f.link || kind == 0 {
		b = append([]byte(f.magic), f.Version)
	}
	if !f.link || kind != 0 {
		b = append(b, kind)
	}
	return binary.BigEndian.AppendUint16(b, uint16(size))
}

// Read returns the body of a message of the given kind, and never reads past it. A refusal, or a message of
// another version, is a [*Refusal].
func (f Format) Read(r io.Reader, kind byte) ([]byte, error) {
	m, err := f.read(r, false)
	expired := !f.link && m.kind == Expired
	switch {
	case err != nil:
		return nil, err
	case m.version != f.Version || m.kind == f.refusal || expired:
		return nil, &Refusal{m.version, expired, printable(string(m.body))}
	case m.kind != kind:
		return nil, stranger(m.head)
	}
	return m.body, nil
}

// A message is a received message.
type message struct {
	version, kind byte
	head, body    []byte
}

// read reads one message. It fails at the first byte that differs from the magic, since a speaker
// of another protocol may send no more until it gets a reply.
func (f Format) read(r io.Reader, hello bool) (m message, err error) {
	hasMagic, hasKind := !f.link || hello, !f.link || !hello
	m.version, m.head = f.Version, f.head(1, 0)
	if hello {
		m.head = f.head(0, 0)
	}
	for n := 0; n < len(m.head); {
		more, err := io.ReadAtLeast(r, m.head[n:], 1)
		if n += more; err == io.EOF && n > 0 {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return m, err
		}
		if hasMagic && !strings.HasPrefix(f.magic, string(m.head[:min(n, magicBytes)])) {
			return m, stranger(m.head[:n])
		}
	}
	if hasMagic {
		m.version = m.head[magicBytes]
	}
	if hasKind {
		m.kind = m.head[len(m.head)-3]
	}
	size := binary.BigEndian.Uint16(m.head[len(m.head)-2:])
	if size > maxBody {
		return m, stranger(m.head)
	}
	m.body = make([]byte, size)
	_, err = io.ReadFull(r, m.body)
	return m, err
}

// A Hello is the dialer's first message. Its body has the fields from Until on in this order, each
// name after its length in one byte, and then the nonce.
type Hello struct {
	Kind    byte  // what the dialer wants at the gossip port; 0 on a link
	Until   int64 // in a hello of kind Ticket only: when that expires, in seconds since 1970
	Run, ID string
	Extra   []byte
}

// encodeHello returns the whole message.
func (f Format) encodeHello(h Hello, nonce []byte) []byte {
	var b []byte
	if h.Kind == Ticket {
		b = binary.BigEndian.AppendUint64(b, uint64(h.Until))
	}
	b = slices.Concat(AppendName(AppendName(b, h.Run), h.ID), h.Extra, nonce)
	return append(f.head(h.Kind, len(b)), b...)
}

// readHello reads a hello, and returns its bytes as well. For another version the error is a
// *Rejection.
func (f Format) readHello(r io.Reader) (h Hello, said []byte, err error) {
	m, err := f.read(r, true)
	if err != nil {
		return h, nil, err
	}
	if f = f.For(m.kind); m.version != f.Version {
		return h, nil, &Rejection{
			Reason: fmt.Sprintf("you speak version %d of the protocol, this is version %d", m.version, f.Version),
			Report: fmt.Sprintf("a peer that speaks version %d, not %d: use one build of ringrun everywhere", m.version, f.Version),
		}
	}
	b := m.body
	if h.Kind = m.kind; h.Kind == Ticket && len(b) >= 8 {
		h.Until, b = int64(binary.BigEndian.Uint64(b)), b[8:]
	}
	h.Run, b = CutName(b)
	h.ID, b = CutName(b)
	if len(b) < nonceBytes {
		return h, nil, stranger(m.head)
	}
	h.Extra = b[:len(b)-nonceBytes]
	return h, append(m.head, m.body...), nil
}

// AppendName appends a name of at most 255 bytes, after its length.
func AppendName(b []byte, name string) []byte { return append(append(b, byte(len(name))), name...) }

// CutName returns the name at the beginning of b, and the rest. If b is too short, both are empty.
func CutName(b []byte) (name string, rest []byte) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return "", nil
	}
	n := 1 + int(b[0])
	return string(b[1:n]), b[n:]
}

// printable replaces what could disturb a terminal.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, s)
}
