package trace

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// The wire format of GET /trace, a sequence of spans: AppendTo encodes one, and a Reader decodes them.

// A Span is one timed activity of a peer; see elastic.Span for its fields.
type Span struct {
	Track             Track
	Name              string
	Begin, End        int64
	Step, Epoch, Lost uint64

	Seq, Bytes uint64 // only on the track Collectives
	Algorithm  string
	Failed     bool

	Sent, Received uint64 // only on the track Counts
}

// A Track is the category of a span; see elastic.Track.
type Track uint8

const (
	Phases Track = iota
	Inside
	Views
	Collectives
	Counts
)

// Type is the content type of GET /trace.
const Type = "application/vnd.ringrun.spans; version=2"

// maxText bounds the names in a Span.
const maxText = 256

// AppendTo appends the encoded span: the track byte, then varints and length-prefixed strings.
func (s Span) AppendTo(b []byte) []byte {
	failed := uint64(0)
	if s.Failed {
		failed = 1
	}
	b = append(b, byte(s.Track))
	b = appendText(b, s.Name)
	b = binary.AppendUvarint(b, uint64(s.Begin))
	b = binary.AppendUvarint(b, uint64(s.End-s.Begin))
	for _, n := range []uint64{s.Step, s.Epoch, s.Lost} {
		b = binary.AppendUvarint(b, n)
	}
	switch s.Track {
	case Collectives:
		b = appendText(b, s.Algorithm)
		for _, n := range []uint64{s.Seq, s.Bytes, failed} {
			b = binary.AppendUvarint(b, n)
		}
	case Counts:
		b = binary.AppendUvarint(binary.AppendUvarint(b, s.Sent), s.Received)
	}
	return b
}

func appendText(b []byte, s string) []byte {
	s = s[:min(len(s), maxText)]
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// ErrSpan is returned for malformed input.
var ErrSpan = errors.New("elastic: not a span")

// A Reader decodes the stream that Tracer.Serve sends.
type Reader struct {
	r     *bufio.Reader
	texts map[string]string // interns the names
	buf   [maxText]byte
	err   error
}

// NewReader returns a reader of spans.
func NewReader(r io.Reader) *Reader {
	return &Reader{r: bufio.NewReaderSize(r, 64<<10), texts: make(map[string]string)}
}

// Next returns the next span, and io.EOF after the last one.
func (r *Reader) Next() (Span, error) {
	track, err := r.r.ReadByte()
	if err != nil {
		return Span{}, err
	}
	if track > byte(Counts) {
		return Span{}, fmt.Errorf("%w: unknown track %d", ErrSpan, track)
	}
	r.err = nil
	s := Span{Track: Track(track), Name: r.text(), Begin: int64(r.number())}
	s.End = s.Begin + int64(r.number())
	s.Step, s.Epoch, s.Lost = r.number(), r.number(), r.number()
	switch s.Track {
	case Collectives:
		s.Algorithm, s.Seq, s.Bytes, s.Failed = r.text(), r.number(), r.number(), r.number() == 1
	case Counts:
		s.Sent, s.Received = r.number(), r.number()
	}
	if errors.Is(r.err, io.EOF) {
		r.err = io.ErrUnexpectedEOF
	}
	return s, r.err
}

func (r *Reader) number() uint64 {
	if r.err != nil {
		return 0
	}

	buffered, _ := r.r.Peek(r.r.Buffered())
	if n, size := binary.Uvarint(buffered); size > 0 {
		_, _ = r.r.Discard(size) // of buffered bytes, which cannot fail
		return n
	}

	// The number is malformed, or its end has not arrived yet.
	var b [binary.MaxVarintLen64]byte
	for i := range b {
		if b[i], r.err = r.r.ReadByte(); r.err != nil {
			return 0
		}
		if b[i] < 1<<7 {
			if n, size := binary.Uvarint(b[:i+1]); size > 0 {
				return n
			}
			break
		}
	}
	r.err = fmt.Errorf("%w: a number has more than 64 bits", ErrSpan)
	return 0
}

// maxTexts limits the number of interned names.
const maxTexts = 4096

func (r *Reader) text() string {
	n := r.number()
	if r.err == nil && n > maxText {
		r.err = fmt.Errorf("%w: a name of %d bytes is too long", ErrSpan, n)
	}
	if r.err != nil {
		return ""
	}
	b := r.buf[:n]
	if _, r.err = io.ReadFull(r.r, b); r.err != nil {
		return ""
	}
	s, ok := r.texts[string(b)]
	if !ok {
		s = string(b)
		if len(r.texts) < maxTexts {
			r.texts[s] = s
		}
	}
	return s
}
