package secure

import (
	"errors"
	"fmt"

	"github.com/ringrun/ringrun/allreduce"
)

// ErrMasks reports masks that do not cancel. No vector has been sent under them.
var ErrMasks = errors.New("secure: the masks of the peers do not cancel, so their models or their sums so far differ")

// pieceBytes is the size of the messages into which vectors are cut, so that one travels while the next is masked.
// Smaller ones are slower between sites that are far apart.
const pieceBytes = 2 << 20

// A Sum is one peer's side of a sum of some vectors. The caller replaces each message from Send by its sum over all peers,
// and calls Receive for the messages in the same order. They are:
//
//  1. A zero, which proves that the masks cancel, and a ladder for each vector of floats; see scale.go.
//  2. The vectors as integers, in pieces. These wait for the sum of the first message.
//  3. For a vector in which some peer has elements that are not finite, marks for those. They become NaN.
type Sum struct {
	streams *streams
	terms   []term

	// onScales, if not nil, is called when the terms have their scales. It may still change vectors of integers.
	onScales func()

	messages       []message
	sent, received int
}

// A term is one of the vectors.
type term struct {
	x         allreduce.Vector
	ladder    []uint64 // a part of the first message; nil for integers
	scale     scale
	notFinite []int
}

// A message is prepared when it is sent, and finished when its sum is there.
type message struct {
	prepare  func() allreduce.Vector
	finish   func() error
	isNarrow bool
}

// Begin starts a sum of vectors of floats or integers with 32 or 64 bits. Their elements are undefined until it is done.
// All peers must begin the same sums in the same order.
func (m *Masks) Begin(vectors []allreduce.Vector) (*Sum, error) {
	s := &Sum{streams: m.next()}
	words := 1
	for _, x := range vectors {
		if x.Type().Size() < 4 {
			return nil, fmt.Errorf("%w: cannot compute a secure sum of %v: the elements must have 32 or 64 bits", allreduce.ErrType, x.Type())
		}
		if x.Len() == 0 {
			continue
		}

		s.terms = append(s.terms, term{x: x})
		if f, isFloat := formats[x.Type()]; isFloat {
			words += f.rungs() + 1
		}
	}

	if len(s.terms) > 0 {
		first := make([]uint64, words)
		s.messages = []message{{
			prepare: func() allreduce.Vector { return s.climb(first) },
			finish:  func() error { return s.plan(first) },
		}}
	}
	return s, nil
}

// Send returns the next masked message. ok is false if none can be sent before the next Receive.
func (s *Sum) Send() (words allreduce.Vector, ok bool) {
	if s.sent == len(s.messages) {
		return allreduce.Vector{}, false
	}

	words = s.messages[s.sent].prepare()
	s.sent++
	s.streams.mask(words)
	return words, true
}

// Codec returns the shortest encoding of the message that Send has returned last.
func (s *Sum) Codec() allreduce.Codec {
	if s.messages[s.sent-1].isNarrow {
		return narrow{}
	}
	return allreduce.Raw
}

// Receive takes the sum that has replaced the oldest outstanding message.
func (s *Sum) Receive() error {
	s.received++
	return s.messages[s.received-1].finish()
}

// Done reports whether the vectors hold their sums, or Receive has failed.
func (s *Sum) Done() bool { return s.received == len(s.messages) }

// climb writes this peer's ladders into the first message.
func (s *Sum) climb(first []uint64) allreduce.Vector {
	free := first[1:]
	for i := range s.terms {
		t := &s.terms[i]
		f, isFloat := formats[t.x.Type()]
		if !isFloat {
			continue
		}
		t.ladder, free = free[:f.rungs()+1], free[f.rungs()+1:]

		var exponent int
		exponent, t.notFinite = measure(t.x)
		s.streams.randomize(t.ladder[:exponent/f.perRung+1])
		if len(t.notFinite) > 0 {
			s.streams.randomize(t.ladder[f.rungs():])
		}
	}
	return allreduce.Of(first)
}

// plan adds the remaining messages, which follow from the sum of the first.
func (s *Sum) plan(first []uint64) error {
	if first[0] != 0 {
		return ErrMasks
	}

	for i := range s.terms {
		t := &s.terms[i]
		f, isFloat := formats[t.x.Type()]
		if isFloat {
			t.scale = f.scale(t.ladder[:f.rungs()], len(s.streams.sources))
		}

		perPiece := pieceBytes / t.x.Type().Size()
		for lo := 0; lo < t.x.Len(); lo += perPiece {
			s.messages = append(s.messages, pieceMessage(t.x.Slice(lo, min(lo+perPiece, t.x.Len())), t.scale))
		}
		if isFloat && t.ladder[f.rungs()] != 0 {
			s.messages = append(s.messages, s.marksMessage(t))
		}
	}

	if s.onScales != nil {
		s.onScales()
	}
	return nil
}

func pieceMessage(piece allreduce.Vector, by scale) message {
	return message{
		isNarrow: by.width == narrowBits,
		prepare: func() allreduce.Vector {
			toIntegers(piece, by.factor)
			return asWords(piece)
		},
		finish: func() error {
			toFloats(piece, by)
			return nil
		},
	}
}

func (s *Sum) marksMessage(t *term) message {
	marks := make([]uint64, t.x.Len())
	return message{
		prepare: func() allreduce.Vector {
			for _, i := range t.notFinite {
				s.streams.randomize(marks[i : i+1])
			}
			return allreduce.Of(marks)
		},
		finish: func() error {
			setNaN(t.x, marks)
			return nil
		},
	}
}
