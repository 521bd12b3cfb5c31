package tcp

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/keys"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// testKeys returns the keys of one direction, which are renewed after perKey records.
func testKeys(c keys.Cipher, perKey uint64) *keys.Sequence {
	return keys.NewSequence(keys.First(c, make([]byte, keys.SecretBytes)), perKey)
}

// encode returns the bytes of frames with these bodies. Their Seq counts from 0.
func encode(k *keys.Sequence, bodies ...[]byte) (wire []byte) {
	w := frameWriter{keys: k}
	for i, body := range bodies {
		w.begin(ring.Header{Kind: ring.Data, Seq: uint32(i), Length: uint32(len(body))}, body)
		for w.prepare() {
			n := len(wire)
			wire = append(append(wire, w.ready[0]...), w.ready[1]...)
			w.advance(len(wire) - n)
		}
	}
	return wire
}

// trickle returns a source that has at most step() bytes of wire at a time, possibly none.
func trickle(wire []byte, step func() int) func([]byte) (int, error) {
	return func(p []byte) (int, error) {
		if len(wire) == 0 {
			return 0, io.EOF
		}
		n := copy(p, wire[:min(len(wire), step())])
		wire = wire[n:]
		return n, nil
	}
}

// decode returns the bodies that a reader delivers until its first error. The last one may be incomplete.
func decode(r *frameReader, step func() int) (bodies [][]byte, err error) {
	for {
		h, ok, err := r.next()
		if err != nil {
			return bodies, err
		}
		if !ok {
			continue
		}

		body := make([]byte, h.Length)
		at := 0
		for at < len(body) && err == nil {
			var n int
			n, err = r.read(body[at:min(len(body), at+step())])
			at += n
		}
		if slices.ContainsFunc(body[at:], func(b byte) bool { return b != 0 }) {
			return bodies, errors.New("the reader has left bytes in the buffer that it has not verified")
		}
		bodies = append(bodies, body[:at])
		if err != nil {
			return bodies, err
		}
	}
}

func randomBody(random *rand.Rand, size int) []byte {
	body := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(random.Uint32()), byte(random.Uint32())}).Read(body)
	return body
}

// Frames arrive whole however the connection and the user cut them, also if keys are renewed in the middle of a frame.
//
// Promise: intact frames.
func TestRecordsInAnyPieces(t *testing.T) {
	seeds.Each(t, 24, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		sizes := []int{0, 1, copyBytes, copyBytes + 1, readBytes, recordBytes - 1, recordBytes, recordBytes + 1, 3*recordBytes + 5}
		var bodies [][]byte
		for range 8 {
			bodies = append(bodies, randomBody(random, sizes[random.IntN(len(sizes))]))
		}

		var send, receive *keys.Sequence
		if kind := seed % 3; kind > 0 {
			perKey := 1 + random.Uint64N(3)
			send, receive = testKeys(keys.Cipher(kind-1), perKey), testKeys(keys.Cipher(kind-1), perKey)
		}
		step := func() int { return random.IntN(1 << random.IntN(21)) }

		got, err := decode(&frameReader{keys: receive, source: trickle(encode(send, bodies...), step)}, step)
		if err != io.EOF || !slices.EqualFunc(got, bodies, bytes.Equal) {
			t.Errorf("%d of %d frames, perhaps wrong ones, and then: %v", len(got), len(bodies), err)
		}
	})
}

// A header that is authentic, but announces more than a frame may have, is refused before anything is allocated.
func TestRecordBeyondTheLimit(t *testing.T) {
	header := ring.Header{Kind: ring.Data, Length: ring.MaxBody + 1}.AppendTo(nil)
	wire := testKeys(keys.AES128GCM, keyRecords).Seal(nil, header)
	r := frameReader{keys: testKeys(keys.AES128GCM, keyRecords), source: bytes.NewReader(wire).Read}
	if _, _, err := r.next(); !errors.Is(err, ring.ErrFrame) || len(r.buffer) > 2*readBytes {
		t.Errorf("error %v with a buffer of %d bytes, want ring.ErrFrame", err, len(r.buffer))
	}
}

// FuzzRecords replaces some bytes of an encrypted stream by any others. The reader delivers only what was sent, in its order,
// and after a forgery nothing at all.
//
// Promise: encryption.
func FuzzRecords(f *testing.F) {
	f.Add(uint32(0), uint32(0), []byte{}, uint16(100))
	f.Add(uint32(20), uint32(4), []byte{0xff, 0xff, 0xff, 0x7f}, uint16(1000))
	f.Add(uint32(64), uint32(19), []byte{}, uint16(7))
	f.Add(uint32(5000), uint32(1), []byte{1}, uint16(65535))
	f.Add(uint32(200), uint32(1<<30), []byte("GET / HTTP/1.1"), uint16(300))

	random := rand.New(rand.NewPCG(1, 2))
	bodies := [][]byte{randomBody(random, 3), nil, randomBody(random, recordBytes+100), randomBody(random, 500)}
	sent := encode(testKeys(keys.AES128GCM, 3), bodies...)

	f.Fuzz(func(t *testing.T, at, removed uint32, inserted []byte, stride uint16) {
		from := int(at % uint32(len(sent)))
		to := from + int(min(removed, uint32(len(sent)-from)))
		wire := slices.Concat(sent[:from], inserted, sent[to:])
		step := func() int { return 8*int(stride) + 1 }

		r := &frameReader{keys: testKeys(keys.AES128GCM, 3), source: trickle(wire, step)}
		got, err := decode(r, step)
		if err != io.EOF && !errors.Is(err, errForged) {
			t.Fatal(err)
		}
		if !bytes.HasPrefix(slices.Concat(bodies...), slices.Concat(got...)) {
			t.Fatal("the reader has delivered bytes that were not sent")
		}
		if whole := slices.EqualFunc(got, bodies, bytes.Equal); whole != bytes.HasPrefix(wire, sent) {
			t.Fatalf("all frames were delivered: %v, and then: %v", whole, err)
		}
		if _, ok, again := r.next(); ok || !errors.Is(again, err) {
			t.Fatalf("after %v the reader returns %v, %v", err, ok, again)
		}
	})
}

// TestEveryByteIsAuthenticated changes each byte of some frames in turn, also in a body that the user skips. The reader must
// report a forgery, and not a malformed header or a missing rest, which would show that it has acted on unverified bytes.
//
// Promise: encryption.
func TestEveryByteIsAuthenticated(t *testing.T) {
	sent := encode(testKeys(keys.AES128GCM, keyRecords), []byte("gradient"), nil, []byte("x"))
	for at := range sent {
		wire := bytes.Clone(sent)
		wire[at] ^= 1
		newReader := func() *frameReader {
			return &frameReader{keys: testKeys(keys.AES128GCM, keyRecords), source: bytes.NewReader(wire).Read}
		}

		if _, err := decode(newReader(), func() int { return len(wire) }); !errors.Is(err, errForged) {
			t.Errorf("byte %d is changed, and bodies are read: error %v", at, err)
		}

		var err error
		for r := newReader(); err == nil; {
			_, _, err = r.next()
		}
		if !errors.Is(err, errForged) {
			t.Errorf("byte %d is changed, and bodies are skipped: error %v", at, err)
		}
	}
}
