package allreduce_test

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// FuzzFrames lets a Comm meet a neighbour that sends any frames at all. Its
// collectives must end, well or not, and whatever is in memory must stay there.
//
// Promise: hostile traffic.
func FuzzFrames(f *testing.F) {
	plain := func(op uint8) ring.Header { return ring.Header{Op: op, Type: uint8(allreduce.Float32), Count: 10} }
	step := func(h ring.Header, seq uint32, step uint16, offset uint64) ring.Header {
		h.Seq, h.Step, h.Offset = seq, step, offset
		return h
	}
	var good []byte
	good = appendFrame(good, step(plain(0), 0, 0, 0), make([]byte, 40)) // small vectors are exchanged
	cast := plain(16)
	cast.Root = 1
	good = appendFrame(good, step(cast, 1, 0, 0), nil)
	good = appendFrame(good, step(cast, 1, 1, 0), make([]byte, 40))
	collect := ring.Header{Op: 17, Count: 30}
	good = appendFrame(good, step(collect, 2, 0, 0), make([]byte, 10))
	good = appendFrame(good, step(collect, 2, 0, 10), make([]byte, 20))
	f.Add(uint8(0), good)
	half := plain(0)
	half.Codec = 1
	encoded := func(c allreduce.Codec) []byte {
		return c.AppendTo([]byte{5, 0, 0, 0}, allreduce.Of(make([]float32, 5)))
	}
	f.Add(uint8(1), appendFrame(appendFrame(nil, step(half, 0, 0, 0), encoded(codec.Half{})), step(half, 0, 1, 5), encoded(codec.Half{})))
	zstd := plain(0)
	zstd.Codec = 2
	f.Add(uint8(2), appendFrame(appendFrame(nil, step(zstd, 0, 0, 0), encoded(new(codec.Zstd))), step(zstd, 0, 0, 5), encoded(new(codec.Zstd))))
	byKind := func(kind uint8, frames ...[]byte) { f.Add(6*kind, slices.Concat(frames...)) }
	byKind(1, appendFrame(nil, ring.Header{Op: 23, Type: 1, Count: 20}, make([]byte, 8)), // an all-to-all
		appendFrame(nil, ring.Header{Op: 23, Type: 1, Count: 20, Offset: 8}, make([]byte, 12)))
	byKind(2, appendFrame(nil, ring.Header{Op: 24, Type: 1, Count: 10, Root: 1}, make([]byte, 40)))      // a message to us
	byKind(3, appendFrame(nil, ring.Header{Op: 25, Type: 1, Count: 10, Root: 1 << 16, Offset: 40}, nil)) // a grant
	scattered := ring.Header{Op: 21, Type: 1, Count: 10, Root: 1}
	byKind(4, appendFrame(nil, scattered, nil), appendFrame(nil, step(scattered, 0, 1, 0), make([]byte, 20)))
	f.Add(uint8(0), appendFrame(nil, ring.Header{Op: 19, Root: 1}, []byte("collective 0: they disagree")))
	f.Add(uint8(0), appendFrame(nil, ring.Header{Op: 19, Root: 0}, []byte("collective 0: we disagree")))

	f.Fuzz(func(t *testing.T, id uint8, frames []byte) {
		synctest.Test(t, func(t *testing.T) { meet(t, id, frames) })
	})
}

// FuzzChords lets a Comm gather, and take a broadcast, where others send it any frames
// at all over the ring and over chords.
//
// Promise: hostile traffic.
func FuzzChords(f *testing.F) {
	blobs := func(step uint16, b ...byte) []byte {
		return appendFrame(nil, ring.Header{Op: 17, Step: step, Count: uint64(len(b))}, b)
	}
	cast := func(step uint16, b ...byte) []byte {
		return appendFrame(nil, ring.Header{Op: 16, Type: 6, Count: 3, Seq: 1, Step: step, Root: 3}, b)
	}
	f.Add(slices.Concat(blobs(0, 2, 'p', '4'), blobs(1, 2, 'p', '3', 0), blobs(2, 2, 'p', '1'), cast(0), cast(1, 7, 8, 9)))
	f.Add(blobs(0, 200, 'p', '2'))                                              // longer than what follows
	f.Add(blobs(0, 1, 'p', '2'))                                                // something is left
	f.Add(blobs(0, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255, 255)) // no length
	f.Fuzz(func(t *testing.T, frames []byte) {
		synctest.Test(t, func(t *testing.T) {
			rings := openRings(t, 1, "p0", "p1", "p2", "p3", "p4")
			lanes := byStep(rings[4].Lanes()[0], rings[3].Chords()[0], rings[1].Chords()[1])
			answer(t, allreduce.New(rings[0], allreduce.Config{}), func(c *allreduce.Comm) error {
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				defer cancel()
				all, err := c.Gather(ctx, []byte("p0"))
				if err == nil && (len(all) != 5 || string(all[0]) != "p0") {
					t.Errorf("gathered %q", all)
				}
				x := []uint8{1, 2, 3, 4, 5}
				if err == nil {
					err = c.Broadcast(ctx, allreduce.Of(x[1:4]), 3)
				}
				if x[0] != 1 || x[4] != 5 {
					t.Errorf("written beside the vector: %v", x)
				}
				return err
			}, lanes, frames, rings[1:]...)
		})
	})
}

// FuzzMesh lets a Comm sum through a lossy codec where two others send it any frames at all.
//
// Promise: hostile traffic.
func FuzzMesh(f *testing.F) {
	const length = 9
	piece := func(lane, step uint16, offset int, x ...float32) []byte {
		b := codec.Half{}.AppendTo([]byte{byte(len(x)), 0, 0, 0}, allreduce.Of(x))
		return appendFrame(nil, ring.Header{Type: 1, Codec: 1, Count: length, Step: lane<<1 | step, Offset: uint64(offset)}, b)
	}
	good := [][]byte{piece(0, 0, 0, 1, 2, 3), piece(1, 0, 0, 1, 2, 3), piece(0, 1, 6, 7, 8, 9), piece(1, 1, 3, 4, 5, 6)}
	f.Add(slices.Concat(good...))
	f.Add(slices.Concat(good[2], good[0], good[0]))           // twice
	f.Add(slices.Concat(piece(0, 0, 1, 1, 2), good[1]))       // elsewhere
	f.Add(slices.Concat(piece(0, 0, 0, 1, 2, 3, 4), good[1])) // too long
	f.Fuzz(func(t *testing.T, frames []byte) {
		synctest.Test(t, func(t *testing.T) {
			rings := openRings(t, 1, "p0", "p1", "p2")
			lanes := []*ring.Lane{rings[2].Mesh()[0], rings[1].Mesh()[1]}
			answer(t, allreduce.New(rings[0], allreduce.Config{Codec: codec.Half{}}), func(c *allreduce.Comm) error {
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				defer cancel()
				x := make([]float32, length+2)
				x[0], x[length+1] = 42, 42
				err := c.AllReduce(ctx, allreduce.Of(x[1:length+1]), allreduce.Sum)
				if x[0] != 42 || x[length+1] != 42 {
					t.Errorf("written beside the vector: %v", x)
				}
				if err == nil && (x[1] != 2 || x[4] != 4 || x[9] != 9) && slices.Equal(frames, slices.Concat(good...)) {
					t.Errorf("the sum is %v", x)
				}
				return err
			}, func(step byte) (*ring.Lane, uint16) { return lanes[step>>1&1], uint16(step &^ 2) }, frames, rings[1:]...)
		})
	})
}

// byStep sends each frame over the lane that its step says.
func byStep(lanes ...*ring.Lane) way {
	return func(step byte) (*ring.Lane, uint16) { return lanes[int(step)%len(lanes)], uint16(step) }
}

// A way says over which lane a frame goes, and as which step, by the step in its short header.
type way func(step byte) (*ring.Lane, uint16)

// appendFrame writes a frame as meet reads it: a short form of the header, in
// which any bytes mean something.
func appendFrame(b []byte, h ring.Header, body []byte) []byte {
	b = append(b, h.Op, h.Type, h.Codec, byte(h.Seq), byte(h.Step), byte(h.Root)|byte(h.Root>>16<<4), byte(len(body)))
	b = binary.LittleEndian.AppendUint16(b, uint16(h.Count))
	b = binary.LittleEndian.AppendUint16(b, uint16(h.Offset))
	return append(b, body...)
}

const shortHeader = 11

// meet opens a ring of two: a Comm, and a peer that sends the frames and leaves.
func meet(t *testing.T, id uint8, frames []byte) {
	rings := openRings(t, 1+int(id/3)%2, "p0", "p1")
	cfg := allreduce.Config{InFlightBytes: 100}
	switch id % 3 {
	case 1:
		cfg.Codec = codec.Half{}
	case 2:
		cfg.Codec = new(codec.Zstd)
	}
	answer(t, allreduce.New(rings[0], cfg), func(c *allreduce.Comm) error { return collectives(c, id/6) }, byStep(rings[1].Lanes()...), frames, rings[1])
}

// openRings opens a ring, with chords if they make a difference.
func openRings(t *testing.T, lanes int, peers ...string) []*ring.Ring {
	net := ringtest.NewNet(ringtest.Options{FrameBytes: 64, Lanes: lanes})
	rings := make([]*ring.Ring, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() {
			r, err := ring.Open(t.Context(), ring.Config{Self: p, Peers: peers, Epoch: 1, Transport: net.Transport(p), Chords: true})
			if err != nil {
				t.Error(err)
			}
			rings[i] = r
		})
	}
	wg.Wait()
	return rings
}

// answer lets a Comm do something while strangers, whose rings are given, send frames to
// it.
func answer(t *testing.T, c *allreduce.Comm, do func(*allreduce.Comm) error, by way, frames []byte, strangers ...*ring.Ring) {
	var wg sync.WaitGroup
	wg.Go(func() { send(by, frames, strangers) })
	begin := time.Now()
	err := do(c)
	if d := time.Since(begin); d > 30*time.Second { // half of what ends it in any case
		t.Errorf("it took %v: %v", d, err)
	}
	if err != nil && !errors.Is(err, ring.ErrBroken) && !errors.Is(err, allreduce.ErrMismatch) {
		t.Error(err)
	}
	c.Close()
	wg.Wait()
}

func collectives(c *allreduce.Comm, kind uint8) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	x := make([]float32, 12)
	x[0], x[11] = 42, 42
	v := allreduce.Of(x[1:11])
	halves := []allreduce.Vector{v.Slice(0, 5), v.Slice(5, 10)}
	var err error
	switch kind % 6 {
	case 1:
		err = c.AllToAll(ctx, halves, []allreduce.Vector{allreduce.Of(make([]float32, 5)), allreduce.Of(make([]float32, 5))})
	case 2:
		err = c.Recv(ctx, v, 1)
	case 3:
		err = c.Send(ctx, v, 1)
	case 4:
		err = c.Scatter(ctx, v, nil, 1)
	case 5:
		err = c.ReduceScatter(ctx, v, allreduce.Sum, nil)
	default:
		err = c.AllReduce(ctx, v, allreduce.Sum)
	}
	if err != nil {
		return err
	}
	if err := c.Broadcast(ctx, allreduce.Of(x[1:11]), 1); err != nil {
		return err
	}
	if x[0] != 42 || x[11] != 42 {
		return errors.New("written beside the vector")
	}
	_, err = c.Gather(ctx, []byte("mine"))
	return err
}

// send sends frames, takes in what comes to the rings, and closes them. Before each frame it
// waits until nothing else happens: a peer that sends results before it can have
// them makes the other end overwrite what it still sends, which does no harm
// but to the numbers, and which the race detector would report.
func send(by way, frames []byte, rings []*ring.Ring) {
	var wg sync.WaitGroup
	for _, r := range rings {
		for _, l := range append(r.Lanes(), r.Chords()...) {
			wg.Go(func() {
				for {
					if _, err := l.Next(); err != nil {
						return
					}
				}
			})
		}
	}
	for len(frames) >= shortHeader {
		synctest.Wait()
		b := frames[:shortHeader]
		frames = frames[shortHeader:]
		h := ring.Header{
			Op: b[0], Type: b[1], Codec: b[2], Seq: uint32(int8(b[3])), Root: uint32(b[5]&15) | uint32(b[5]>>4)<<16,
			Count: uint64(int16(binary.LittleEndian.Uint16(b[7:]))), Offset: uint64(int16(binary.LittleEndian.Uint16(b[9:]))),
		}
		n := min(int(b[6]), len(frames), rings[0].FrameBytes())
		var lane *ring.Lane
		lane, h.Step = by(b[4])
		if lane.Send(h, frames[:n]) != nil {
			break
		}
		frames = frames[n:]
	}
	for _, r := range rings {
		r.Close()
	}
	wg.Wait()
}
