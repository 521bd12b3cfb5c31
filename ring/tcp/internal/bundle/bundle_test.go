package bundle

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

const (
	frameBytes = 512 << 10
	flowRate   = 2.5e6 // 20 Mbit/s
)

func uniform(int) float64 { return flowRate }

func data(seq int, body []byte) ring.Header {
	return ring.Header{Kind: ring.Data, Seq: uint32(seq), Offset: 77, Length: uint32(len(body))}
}

// step sends the frames of a training step, and returns how long they took to arrive.
func step(t *testing.T, from, to *Link) time.Duration {
	t.Helper()
	const frames = 8
	body := make([]byte, frameBytes)
	began := time.Now()
	sent := make(chan error, 1)
	go func() {
		var err error
		for i := 0; i < frames && err == nil; i++ {
			err = from.Send(data(i, body), body)
		}
		sent <- err
	}()

	for range frames {
		if _, err := to.Next(); err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, to); err != nil {
			t.Fatal(err)
		}
	}
	if err := <-sent; err != nil {
		t.Fatal(err)
	}

	took := time.Since(began)
	time.Sleep(100 * time.Millisecond) // the next pass, in virtual time: the search must not count such pauses
	return took
}

// speedAfter returns the speed of the link after some steps, in multiples of flowRate.
func speedAfter(t *testing.T, steps int, from, to *Link) float64 {
	t.Helper()
	for range steps {
		step(t, from, to)
	}
	return 8 * frameBytes / step(t, from, to).Seconds() / flowRate
}

// Frames arrive unchanged and in order, whatever the speeds of the connections, while their number changes, and whatever part
// of each body the user reads.
//
// Promise: intact frames.
func TestFramesStayInOrder(t *testing.T) {
	seeds.Each(t, 8, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			var rates [200]float64
			for i := range rates {
				rates[i] = flowRate * (0.5 + 4*random.Float64())
			}
			n := network{rate: func(number int) float64 { return rates[number%len(rates)] }}
			cfg := Config{Connections: []int{0, 0, 3, MaxConnections}[seed%4], Memory: new(Memory), Parallel: seed&4 != 0}
			from, to := n.link(t, cfg)

			content := make([]byte, 2*frameBytes)
			rand.NewChaCha8([32]byte{byte(seed)}).Read(content)
			bodies := make([][]byte, 200)
			for i := range bodies {
				bodies[i] = content[random.IntN(frameBytes):][:random.IntN(frameBytes>>(4*random.IntN(2)))]
			}
			go func() {
				for i, body := range bodies {
					from.Begin(data(i, body), body)
					for done, err := from.Push(false); !done && err == nil; {
						done, err = from.Push(true)
					}
				}
				from.Close()
			}()

			for i, body := range bodies {
				if h, err := to.Next(); err != nil || h != data(i, body) {
					t.Fatalf("frame %d has the header %+v, %v", i, h, err)
				}
				got := make([]byte, min(len(body), random.IntN(2*frameBytes)))
				if _, err := io.ReadFull(to, got); err != nil || !bytes.HasPrefix(body, got) {
					t.Fatalf("frame %d is not what was sent: %v", i, err)
				}
			}
			if _, err := to.Next(); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("at the end: %v", err)
			}
			if len(n.pipes) == 1 {
				t.Error("no further connection was opened")
			}
		})
	})
}

// A goroutine that waits for a part wakes up when another one has read it, and so does not miss the next frame.
func TestAwaitFollowsTheReader(t *testing.T) {
	for _, parallel := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n := network{rate: uniform}
			from, to := n.link(t, Config{Connections: 2, Parallel: parallel})
			step(t, from, to)

			body := make([]byte, frameBytes)
			from.Send(data(0, body), body)
			to.Next()
			for to.in.current.Load() == nil {
				to.Read(body)
			}
			part := to.in.current.Load()
			io.Copy(io.Discard, to)
			to.Poll()

			began := time.Now()
			part.Await()
			if waited := time.Since(began); waited > 0 {
				t.Errorf("parallel %v: a late waiter has slept for %v on a connection whose part is over", parallel, waited)
			}
		})
	}
}

// Where each flow is limited, the link finds that out, and the link of the next view begins with the result.
func TestLimitedFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Memory: new(Memory)}
		from, to := (&network{rate: uniform}).link(t, cfg)
		if speed := speedAfter(t, 40, from, to); from.Connections() != mostSearched || speed < 0.9*mostSearched {
			t.Errorf("%d connections have %.1f times the speed of one", from.Connections(), speed)
		}

		from, to = (&network{rate: uniform}).link(t, cfg)
		if speed := speedAfter(t, 1, from, to); speed < 0.9*mostSearched {
			t.Errorf("in its second step, the next link has %.1f times the speed of one connection", speed)
		}
	})
}

// A connection that is slow holds the others up for a few steps at most, and is used again when it has recovered.
func TestSlowConnection(t *testing.T) {
	for slow := range 4 {
		synctest.Test(t, func(t *testing.T) {
			var isSlow atomic.Bool
			n := network{rate: func(number int) float64 {
				if number == slow && isSlow.Load() {
					return flowRate / 20
				}
				return flowRate
			}}
			from, to := n.link(t, Config{Connections: 4})
			if speed := speedAfter(t, 3, from, to); speed < 3.8 {
				t.Errorf("four connections have %.1f times the speed of one", speed)
			}

			isSlow.Store(true)
			if speed := speedAfter(t, 1, from, to); speed < 2.7 {
				t.Errorf("connection %d is slow, and the other three have %.1f times the speed of one", slow, speed)
			}

			isSlow.Store(false)
			if speed := speedAfter(t, 80, from, to); speed < 3.8 {
				t.Errorf("connection %d has recovered, and all four have %.1f times the speed of one", slow, speed)
			}
		})
	}
}

// Small frames open nothing, nor do large ones on a slow line.
func TestNoFurtherConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := network{rate: func(int) float64 { return slowestRate / 2 }}
		from, to := slow.link(t, Config{Memory: new(Memory)})
		speedAfter(t, 5, from, to)

		fast := network{rate: uniform}
		from, to = fast.link(t, Config{Connections: 4})
		body := make([]byte, smallBytes)
		for i := range 200 {
			from.Send(data(i, body), body)
			to.Next()
		}

		if len(slow.pipes) > 1 || len(fast.pipes) > 1 {
			t.Errorf("the slow line has %d connections, and the small frames have %d", len(slow.pipes), len(fast.pipes))
		}
	})
}

// A connection that does not open costs nothing but speed.
func TestRefusedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := network{rate: uniform, refuses: func(number int) bool { return number == 2 }}
		from, to := n.link(t, Config{Connections: 4})
		if speed := speedAfter(t, 3, from, to); from.Connections() != 2 || speed < 1.9 {
			t.Errorf("%d connections have %.1f times the speed of one, want the 2 before the refused one", from.Connections(), speed)
		}
	})
}

// The failure of a connection that is in use is that of the link, at both ends.
func TestBrokenConnection(t *testing.T) {
	for _, parallel := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			n := network{rate: uniform}
			from, to := n.link(t, Config{Connections: 3, Parallel: parallel})
			step(t, from, to)

			n.pipe(2)[0].Close()
			body := make([]byte, frameBytes)
			sendErr := from.Send(data(0, body), body)
			to.Next()
			_, readErr := io.ReadFull(to, body)
			for _, err := range []error{sendErr, readErr} {
				if err == nil || !strings.Contains(err.Error(), "connection 3 of the link") {
					t.Errorf("parallel %v: error %v, want one that names the connection", parallel, err)
				}
			}
		})
	}
}

// FuzzReceiver sends any frames on three connections. The receiver returns bodies of the lengths that it announces, or fails.
//
// Promise: hostile traffic.
func FuzzReceiver(f *testing.F) {
	// Each frame is six bytes: its connection, kind, Op, one for both Seq and Count, and two bytes for both Offset and Length.
	const alive, body = byte(ring.Alive), byte(ring.Data)
	f.Add([]byte{0, alive, opSplit, 0b110, 0, 30, 0, body, 0, 0, 0, 10, 1, body, 0, 0, 0, 15, 2, body, 0, 0, 0, 5})
	f.Add([]byte{0, alive, opSplit, 0b010, 0, 30, 0, body, 0, 0, 0, 0, 1, body, 0, 0, 0, 31})
	f.Add([]byte{0, alive, opSplit, 0b1000, 0, 30, 0, body, 0, 0, 0, 10})
	f.Add([]byte{0, alive, opSplit, 0, 0, 30, 0, body, 0, 0, 0, 10})
	f.Add([]byte{0, alive, opResize, 1, 0, 0, 0, alive, opSplit, 0b10, 0, 9, 0, body, 0, 0, 0, 0, 1, body, 0, 0, 0, 9})
	f.Add([]byte{0, alive, opResize, 200, 0, 0})

	f.Fuzz(func(t *testing.T, script []byte) {
		synctest.Test(t, func(t *testing.T) {
			n := network{rate: uniform, refuses: func(number int) bool { return number > 2 }}
			_, to := n.link(t, Config{Connections: 1, Parallel: len(script)%2 == 1})
			to.resize(3)
			synctest.Wait()

			for ; len(script) >= 6; script = script[6:] {
				size := binary.BigEndian.Uint16(script[4:])
				h := ring.Header{Kind: ring.Kind(script[1]), Op: script[2], Seq: uint32(script[3]), Count: uint64(script[3]), Offset: uint64(size), Length: uint32(size)}
				n.pipe(int(script[0] % 3))[0].Send(h, make([]byte, size))
			}
			for number := range 3 {
				n.pipe(number)[0].Close()
			}

			for {
				h, err := to.Next()
				if err != nil {
					return
				}
				length, err := io.Copy(io.Discard, to)
				if err != nil {
					return
				}
				if length != int64(h.Length) {
					t.Fatalf("a body of %d bytes was announced with %d", length, h.Length)
				}
			}
		})
	})
}
