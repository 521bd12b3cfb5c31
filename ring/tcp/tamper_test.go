package tcp

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/internal/keys"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A trap stands in one direction of a connection. It lets the handshakes pass, and after hold keeps all bytes back.
type trap struct {
	to      io.Writer
	holding atomic.Bool
	held    chan []byte // has room for all writes of a test
}

func (p *trap) Write(b []byte) (int, error) {
	if !p.holding.Load() {
		return p.to.Write(b)
	}
	p.held <- bytes.Clone(b)
	return len(b), nil
}

// catch sends a frame with two full records, and returns its three records as they were on the wire.
func (p *trap) catch(t *testing.T, from ring.Link, body []byte) [][]byte {
	t.Helper()
	p.holding.Store(true)
	if err := from.Send(ring.Header{Kind: ring.Data, Length: uint32(len(body))}, body); err != nil {
		t.Fatal(err)
	}

	const header, record = ring.HeaderBytes + keys.TagBytes, recordBytes + keys.TagBytes
	var wire []byte
	for len(wire) < header+2*record {
		wire = append(wire, <-p.held...)
	}
	return [][]byte{wire[:header], wire[header : header+record], wire[header+record:]}
}

// A trappedLink is an encrypted link with a trap in each direction.
type trappedLink struct {
	from, to    ring.Link
	there, back *trap
}

// trappedLinks opens two links from one peer to another.
func trappedLinks(t *testing.T, plain bool, perKey uint64) (links [2]trappedLink) {
	t.Helper()
	ts := group(t, 2, always)
	for _, tr := range ts {
		tr.plain, tr.keyRecords = plain, perKey
	}

	var mu sync.Mutex
	var newest [2]*trap
	between(t, ts[0], ts[1], func(way int, to io.Writer) io.Writer {
		mu.Lock()
		defer mu.Unlock()
		newest[way] = &trap{to: to, held: make(chan []byte, 2*recordBytes)}
		return newest[way]
	})
	for lane := range links {
		from, to := ringtest.Connect(t, ts[0], ts[1], ring.Edge{Self: "p0", Peer: "p1", Epoch: 1, Lane: lane})
		sendAndReceive(t, from, to) // the handshakes have passed the traps

		mu.Lock()
		links[lane] = trappedLink{from, to, newest[0], newest[1]}
		mu.Unlock()
	}
	return links
}

// TestTampering changes the records of a frame on their way. The link must fail with the cause, and must have delivered
// nothing but the authentic records before that one.
//
// Promise: encryption.
func TestTampering(t *testing.T) {
	ringtest.CheckLeaks(t)
	flipped := func(record []byte, at int) []byte {
		record = bytes.Clone(record)
		record[at] ^= 0x40
		return record
	}

	// own has the records of the frame. reflected and foreign have those of an equal frame with the same record numbers, from
	// the opposite direction and from another lane.
	type records struct{ own, reflected, foreign [][]byte }
	const lengthField = 23 // its highest byte
	for _, tt := range []struct {
		name      string
		deliver   func(r records) [][]byte
		authentic int // records of the body
		want      error
	}{
		{"untouched", func(r records) [][]byte { return r.own }, 2, nil},
		{"altered", func(r records) [][]byte { return [][]byte{r.own[0], r.own[1], flipped(r.own[2], 1000)} }, 1, errForged},
		{"altered tag", func(r records) [][]byte { return [][]byte{r.own[0], flipped(r.own[1], recordBytes)} }, 0, errForged},
		{"length beyond the limit", func(r records) [][]byte { return [][]byte{flipped(r.own[0], lengthField)} }, 0, errForged},
		{"cut off", func(r records) [][]byte { return [][]byte{r.own[0], r.own[1], r.own[2][:recordBytes]} }, 1, io.ErrUnexpectedEOF},
		{"cut off between records", func(r records) [][]byte { return r.own[:2] }, 1, io.ErrUnexpectedEOF},
		{"shortened", func(r records) [][]byte { return [][]byte{r.own[0], r.own[1][100:], r.own[2]} }, 0, errForged},
		{"removed", func(r records) [][]byte { return [][]byte{r.own[0], r.own[2]} }, 0, errForged},
		{"repeated", func(r records) [][]byte { return [][]byte{r.own[0], r.own[1], r.own[1]} }, 1, errForged},
		{"reordered", func(r records) [][]byte { return [][]byte{r.own[0], r.own[2], r.own[1]} }, 0, errForged},
		{"reflected", func(r records) [][]byte { return r.reflected }, 0, errForged},
		{"from another lane", func(r records) [][]byte { return [][]byte{r.own[0], r.own[1], r.foreign[2]} }, 1, errForged},
	} {
		// With two records for a key, it is renewed between the records of the body.
		for _, kind := range []struct {
			plain  bool
			perKey uint64
		}{{false, keyRecords}, {false, 2}, {true, 2}} {
			t.Run(tt.name, func(t *testing.T) {
				links := trappedLinks(t, kind.plain, kind.perKey)
				l, other := links[0], links[1]
				body := randomBody(rand.New(rand.NewPCG(1, 2)), 2*recordBytes)
				wire := tt.deliver(records{l.there.catch(t, l.from, body), l.back.catch(t, l.to, body), other.there.catch(t, other.from, body)})

				var delivering sync.WaitGroup
				defer delivering.Wait()
				defer l.to.Close()
				delivering.Go(func() {
					l.there.to.Write(slices.Concat(wire...))
					l.from.Close()
				})

				vector := make([]byte, len(body))
				_, err := l.to.Next()
				if err == nil {
					_, err = io.ReadFull(l.to, vector)
				}
				if !errors.Is(err, tt.want) {
					t.Errorf("%+v: error %v, want %v", kind, err, tt.want)
				}

				want := make([]byte, len(body))
				copy(want, body[:tt.authentic*recordBytes])
				if !bytes.Equal(vector, want) {
					t.Errorf("%+v: the vector does not have exactly the %d authentic records", kind, tt.authentic)
				}
			})
		}
	}
}

// A gap forwards bytes, but once it is armed it removes 100 KiB after the next few.
type gap struct {
	to    io.Writer
	armed *atomic.Bool
	at    int // bytes since then
}

func (g *gap) Write(b []byte) (int, error) {
	if !g.armed.Load() {
		return g.to.Write(b)
	}
	const from, to = 2 << 10, 102 << 10
	clamp := func(position int) int { return min(max(position-g.at, 0), len(b)) }
	kept := slices.Concat(b[:clamp(from)], b[clamp(to):])
	g.at += len(b)
	_, err := g.to.Write(kept)
	return len(b), err
}

// If bytes are removed from the last record before a pause, no tag can fail. The ring must break all the same, though the
// sender is alive and would answer pings.
//
// Promise: encryption.
func TestGapInTheLastRecord(t *testing.T) {
	ringtest.CheckLeaks(t)
	ts := group(t, 3, always) // two peers would have a second link, for short frames
	var armed atomic.Bool
	between(t, ts[0], ts[1], func(way int, to io.Writer) io.Writer {
		if way == 1 {
			return to
		}
		return &gap{to: to, armed: &armed}
	})
	rings := openRings(t, ts, time.Second)

	armed.Store(true)
	body := make([]byte, 200<<10)
	go rings[0].Lanes()[0].Send(ring.Header{}, body)
	lane := rings[1].Lanes()[0]
	_, err := lane.Next()
	if err == nil {
		_, err = io.ReadFull(lane, body)
	}
	if !errors.Is(err, ring.ErrBroken) || !strings.Contains(err.Error(), "has been silent") {
		t.Errorf("error %v, want a broken ring that reports the silence", err)
	}
}

// openRings opens a ring of all transports, which is closed with the test.
func openRings(t *testing.T, ts []*Transport, silence time.Duration) []*ring.Ring {
	t.Helper()
	var peers []string
	for _, tr := range ts {
		peers = append(peers, tr.cfg.ID)
	}

	rings := make([]*ring.Ring, len(ts))
	errs := make([]error, len(ts))
	var opening sync.WaitGroup
	for i, tr := range ts {
		opening.Go(func() {
			cfg := ring.Config{Self: peers[i], Peers: peers, Epoch: 1, Transport: tr, Silence: silence, Load: ring.Load}
			if rings[i], errs[i] = ring.Open(t.Context(), cfg); errs[i] == nil {
				t.Cleanup(func() { rings[i].Close() })
			}
		})
	}
	opening.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	return rings
}
