package handshake

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

var formats = []Format{Gossip, Link("tcp", "ringrun")}

func TestHelloRoundTrip(t *testing.T) {
	long := strings.Repeat("x", 255)
	for _, f := range formats {
		for _, h := range []Hello{{}, {Run: long, ID: long, Extra: []byte(long)}, {Kind: Ticket, Until: -1, Run: "run", ID: "ticket"}} {
			if f.link && h.Kind != 0 {
				continue
			}
			b := f.For(h.Kind).encodeHello(h, newNonce())
			got, said, err := f.readHello(iotest.OneByteReader(io.MultiReader(bytes.NewReader(b), strings.NewReader("more"))))
			if err != nil || fmt.Sprint(got) != fmt.Sprint(h) || !bytes.Equal(said, b) {
				t.Errorf("readHello(%+v) = %+v, %v", h, got, err)
			}
		}
	}
}

// FuzzHello: what is read as a hello is written as the same bytes, and not a byte more is read.
//
// Promise: hostile traffic.
func FuzzHello(f *testing.F) {
	for _, format := range formats {
		f.Add(format.encodeHello(Hello{Run: "r", ID: "a", Extra: []byte("more")}, newNonce()))
	}
	f.Fuzz(checkHello)
}

func checkHello(t *testing.T, b []byte) {
	for _, f := range formats {
		r := bytes.NewReader(b)
		h, said, err := f.readHello(r)
		if err == nil && (!bytes.Equal(said, b[:len(b)-r.Len()]) || !bytes.Equal(f.encodeHello(h, said[len(said)-nonceBytes:]), said)) {
			t.Errorf("%x was read as %+v", b, h)
		}
	}
}

// FuzzMessage: likewise for any message.
//
// Promise: hostile traffic.
func FuzzMessage(f *testing.F) {
	f.Add([]byte("\x01\x00\x03abc"))
	f.Fuzz(func(t *testing.T, b []byte) {
		checkHello(t, b)
		for _, f := range formats {
			r := bytes.NewReader(b)
			body, err := f.Read(r, f.challenge)
			if err != nil {
				continue
			}
			var again bytes.Buffer
			if f.Write(&again, f.challenge, body); !bytes.Equal(again.Bytes(), b[:len(b)-r.Len()]) {
				t.Errorf("%x was read as %x", b, body)
			}
		}
	})
}
