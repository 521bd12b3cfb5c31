//go:build !386

package tcp

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/accept"
	"github.com/ringrun/ringrun/ring/internal/keys"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestReferencePeer exchanges frames between a transport with its default limits and the second implementation of the records.
//
// Promise: encryption.
func TestReferencePeer(t *testing.T) {
	ringtest.CheckLeaks(t)
	for _, o := range linkOpenings {
		for name, plain := range map[string]bool{"polled": false, "portable": true} {
			t.Run(o.name+"/"+name, func(t *testing.T) {
				p0 := group(t, 1, always)[0]
				p0.plain = plain
				checkAgainstReference(t, o, p0)
			})
		}
	}
}

// checkAgainstReference opens a connection, and exchanges frames on it until after its first renewal of keys.
func checkAgainstReference(t *testing.T, o opening, p0 *Transport) {
	t.Helper()
	m := meet(t, o, p0, accept.Always)
	reference, err := startReference(m.conn, referenceTLS(m.conn.Name, testTLS().Certificates), !o.connects)
	if err != nil {
		t.Fatal(err)
	}
	if <-m.done; m.err != nil {
		t.Fatal(m.err)
	}

	random := rand.New(rand.NewPCG(1, 2))
	exchange := func(size int) {
		body := randomBody(random, size)
		sendToReference(t, m.link, reference, body)
		receiveFromReference(t, m.link, reference, body)
	}
	for reference.in.number < 300 {
		exchange(20)
	}
	for _, size := range []int{0, 1, referenceRecordBytes, referenceRecordBytes + 1} {
		exchange(size)
	}

	// Sending a million records would take seconds, so both ends skip to just before each boundary. The boundary then
	// falls between the records of a body.
	for _, boundary := range []uint64{1 << 16, referenceKeyRecords} {
		skipRecords(m.link, boundary-2)
		reference.in.number = boundary - 2
		reference.out.number = boundary - 2
		exchange(referenceRecordBytes + 1)
		exchange(20)
	}
}

func sendToReference(t *testing.T, l ring.Link, reference *referencePeer, body []byte) {
	t.Helper()
	h := ring.Header{Kind: ring.Data, Length: uint32(len(body))}
	sent := make(chan error, 1)
	go func() { sent <- l.Send(h, body) }()

	header, got, err := reference.readFrame()
	if err != nil || !bytes.Equal(header, h.AppendTo(nil)) || !bytes.Equal(got, body) {
		t.Fatalf("the reference cannot read a frame of %d bytes, before record %d: %v", len(body), reference.in.number, err)
	}
	if err := <-sent; err != nil {
		t.Fatal(err)
	}
}

func receiveFromReference(t *testing.T, l ring.Link, reference *referencePeer, body []byte) {
	t.Helper()
	h := ring.Header{Kind: ring.Data, Length: uint32(len(body))}
	sent := make(chan error, 1)
	go func() { sent <- reference.writeFrame(h.AppendTo(nil), body) }()

	if got, err := l.Next(); err != nil || got != h {
		t.Fatalf("the header %+v arrives as %+v, %v", h, got, err)
	}
	if got, err := io.ReadAll(l); err != nil || !bytes.Equal(got, body) {
		t.Fatalf("the link cannot read a body of %d bytes: %v", len(body), err)
	}
	if err := <-sent; err != nil {
		t.Fatal(err)
	}
}

// skipRecords uses up the keys of an idle link, in both directions, until the next record has a number.
func skipRecords(l ring.Link, number uint64) {
	var directions []*keys.Sequence
	switch l := l.(type) {
	case *bundledLink:
		skipRecords(l.first, number)
	case *rawLink:
		directions = []*keys.Sequence{l.in.keys, l.out.keys}
	case *link:
		directions = []*keys.Sequence{l.in.keys, l.out.keys}
	}

	tag := make([]byte, 0, keys.TagBytes)
	for _, k := range directions {
		for k.Count() < number {
			k.Seal(tag, nil)
		}
	}
}
