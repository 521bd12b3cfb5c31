package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A firewall decides what becomes of one end of a link. open is the Dial or the Accept of the network.
type firewall func(ctx context.Context, e ring.Edge, open func() (ring.Link, error)) (ring.Link, error)

func passes(_ context.Context, _ ring.Edge, open func() (ring.Link, error)) (ring.Link, error) {
	return open()
}

func drops(ctx context.Context, _ ring.Edge, _ func() (ring.Link, error)) (ring.Link, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func rejects(context.Context, ring.Edge, func() (ring.Link, error)) (ring.Link, error) {
	return nil, errors.New("connection refused")
}

// failsAtOneEnd lets the other end believe that the link has opened.
func failsAtOneEnd(_ context.Context, _ ring.Edge, open func() (ring.Link, error)) (ring.Link, error) {
	if link, err := open(); err == nil {
		time.Sleep(5 * time.Millisecond)
		link.Close()
	}
	return nil, context.DeadlineExceeded
}

func delays(d time.Duration) firewall {
	return func(_ context.Context, _ ring.Edge, open func() (ring.Link, error)) (ring.Link, error) {
		defer time.Sleep(d)
		return open()
	}
}

// confirmsLate makes this end use a shortcut later than the other end.
func confirmsLate(_ context.Context, _ ring.Edge, open func() (ring.Link, error)) (ring.Link, error) {
	link, err := open()
	return &lateLink{Link: link}, err
}

type lateLink struct {
	ring.Link
	hasWaited bool
}

func (l *lateLink) Next() (ring.Header, error) {
	if !l.hasWaited {
		l.hasWaited = true
		time.Sleep(40 * time.Millisecond)
	}
	return l.Link.Next()
}

// A walled transport has a firewall for all links but those of the ring's only lane.
type walled struct {
	ring.Transport
	wall firewall
}

func (w walled) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return w.through(ctx, e, w.Transport.Dial)
}

func (w walled) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return w.through(ctx, e, w.Transport.Accept)
}

func (w walled) through(ctx context.Context, e ring.Edge, open func(context.Context, ring.Edge) (ring.Link, error)) (ring.Link, error) {
	if e.Lane == 0 {
		return open(ctx, e)
	}
	return w.wall(ctx, e, func() (ring.Link, error) { return open(ctx, e) })
}

// openBehind is open with a firewall for shortcuts.
func openBehind(t testing.TB, n int, opts ringtest.Options, wall firewall) *group {
	t.Helper()
	g := &group{TB: t, net: ringtest.NewNet(opts)}
	g.join(n, func(int) allreduce.Config { return allreduce.Config{} },
		func(self string) ring.Transport { return walled{g.net.Transport(self), wall} })
	return g
}

// traffic returns the bytes of the bodies that all peers send for a call. It needs virtual time.
func (g *group) traffic(f call) (bytes uint64) {
	g.Helper()
	for _, c := range g.comms {
		bytes -= c.Stats().SentBodies
	}
	g.must(f)
	synctest.Wait()
	for _, c := range g.comms {
		bytes += c.Stats().SentBodies
	}
	return bytes
}

// labelled returns a vector whose elements show their position, their two ranks and a number.
func labelled(length, from, to, number int) []int32 {
	x := make([]int32, length)
	for i := range x {
		x[i] = int32(i<<11 | number<<6 | from<<3 | to)
	}
	return x
}

// messagesOf returns a call that has messages of these lengths in progress at once, and checks them.
func messagesOf(from, to int, lengths ...int) call {
	return func(ctx context.Context, c *allreduce.Comm) error {
		var works []*allreduce.Work
		got := make([][]int32, len(lengths))
		for i, length := range lengths {
			switch c.Rank() {
			case from:
				works = append(works, c.StartSend(allreduce.Of(labelled(length, from, to, i)), to))
			case to:
				got[i] = make([]int32, length)
				works = append(works, c.StartRecv(allreduce.Of(got[i]), from))
			}
		}

		for i, w := range works {
			if err := w.Wait(ctx); err != nil {
				return err
			}
			if c.Rank() == to && !slices.Equal(got[i], labelled(lengths[i], from, to, i)) {
				return fmt.Errorf("message %d from rank %d is wrong", i, from)
			}
		}
		return nil
	}
}

// blocksOf returns a call that makes an all-to-all, and checks it. The pairs of ranks take the lengths in turn.
func blocksOf(lengths ...int) call {
	return func(ctx context.Context, c *allreduce.Comm) error {
		block := func(from, to int) []int32 { return labelled(lengths[(from*c.Size()+to)%len(lengths)], from, to, 0) }
		var dst, src []allreduce.Vector
		for peer := range c.Size() {
			src = append(src, allreduce.Of(block(c.Rank(), peer)))
			dst = append(dst, allreduce.Of(make([]int32, len(block(peer, c.Rank())))))
		}

		if err := c.AllToAll(ctx, dst, src); err != nil {
			return err
		}
		for peer := range dst {
			if !slices.Equal(allreduce.Elements[int32](dst[peer]), block(peer, c.Rank())) {
				return fmt.Errorf("the block from rank %d is wrong", peer)
			}
		}
		return nil
	}
}

// TestShortcutBytes counts the links that data crosses among four peers, and checks that no call waits for a firewall.
func TestShortcutBytes(t *testing.T) {
	const length = 5000
	hidesP0 := func(ctx context.Context, e ring.Edge, open func() (ring.Link, error)) (ring.Link, error) {
		if e.Self == "p0" {
			return drops(ctx, e, open)
		}
		return open()
	}

	for name, tt := range map[string]struct {
		wall firewall
		call call
		hops uint64
	}{
		"message":                 {passes, messagesOf(2, 1, length), 1},
		"message, dropped":        {drops, messagesOf(2, 1, length), 3},
		"message, rejected":       {rejects, messagesOf(2, 1, length), 3},
		"all-to-all":              {passes, blocksOf(length), 12},
		"all-to-all, dropped":     {drops, blocksOf(length), 24},
		"all-to-all, p0 is apart": {hidesP0, blocksOf(length), 18},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := openBehind(t, 4, ringtest.Options{}, tt.wall)
			for round := range 5 {
				began := time.Now()
				if got := g.traffic(tt.call); round > 0 && got != 4*length*tt.hops {
					t.Errorf("%s, round %d: %d bytes were sent, want %d", name, round, got, 4*length*tt.hops)
				}
				if took := time.Since(began); took > 0 {
					t.Errorf("%s, round %d: it has waited for %v", name, round, took)
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

// TestShortcutWithinMessage checks that a first message leaves the ring after its first grant. It is longer than the
// window of a shortcut.
func TestShortcutWithinMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := openBehind(t, 4, ringtest.Options{Delay: time.Millisecond}, passes)
		if got := g.traffic(messagesOf(2, 1, 35<<20/4)); got > 38<<20 {
			t.Errorf("%d bytes were sent for a message of 35 MiB", got)
		}
	})
}

func TestShortcutToLatePeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := openBehind(t, 3, ringtest.Options{}, passes)
		g.traffic(func(ctx context.Context, c *allreduce.Comm) error {
			time.Sleep(time.Duration(c.Rank()) * 45 * time.Second)
			return blocksOf(5000)(ctx, c)
		})
		if got, want := g.traffic(blocksOf(5000)), uint64(6*4*5000); got != want {
			t.Errorf("%d bytes were sent, want %d", got, want)
		}
	})
}

func TestShortcutIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		g := openBehind(t, 3, ringtest.Options{}, func(ctx context.Context, e ring.Edge, open func() (ring.Link, error)) (ring.Link, error) {
			calls.Add(1)
			return rejects(ctx, e, open)
		})
		for range 10 {
			g.traffic(messagesOf(2, 1, 1))
		}
		if got := calls.Load(); got != 3*4 {
			t.Errorf("%d calls of Dial and Accept, want 4 in each of 3 attempts", got)
		}
	})
}

// TestShortcutSimulation runs random messages and all-to-alls while shortcuts open late, at one end, or never. Each
// peer closes as soon as its last all-to-all has ended, which must not disturb the others.
func TestShortcutSimulation(t *testing.T) {
	seeds := 60
	if ringtest.InTier(ringtest.Full) {
		seeds = 1000
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { simulateShortcuts(t, rand.New(rand.NewPCG(uint64(seed), 0))) })
		})
	}
}

func simulateShortcuts(t *testing.T, r *rand.Rand) {
	n := 3 + r.IntN(4)
	someTime := func() time.Duration { return time.Duration(r.IntN(30_000)) * time.Microsecond }
	someLength := func() int { return []int{0, 1, 2047, 2048, 9001}[r.IntN(5)] }

	walls := map[string]firewall{}
	for i := range n * n {
		kinds := []firewall{passes, passes, passes, delays(someTime()), delays(someTime()), confirmsLate, drops, rejects, failsAtOneEnd}
		walls[fmt.Sprintf("p%d p%d", i/n, i%n)] = kinds[r.IntN(len(kinds))]
	}
	opts := ringtest.Options{FrameBytes: 4 << 10 << r.IntN(5), Delay: someTime() / 20}
	g := openBehind(t, n, opts, func(ctx context.Context, e ring.Edge, open func() (ring.Link, error)) (ring.Link, error) {
		return walls[e.Self+" "+e.Peer](ctx, e, open)
	})

	var script []call
	for range 1 + r.IntN(5) {
		from := r.IntN(n)
		to := (from + 1 + r.IntN(n-1)) % n
		script = append(script, messagesOf(from, to, someLength(), 50*someLength(), someLength()))

		late, pause := r.IntN(n), someTime()
		script = append(script, func(_ context.Context, c *allreduce.Comm) error {
			if c.Rank() == late {
				time.Sleep(pause)
			}
			return nil
		})
		script = append(script, blocksOf(someLength(), someLength(), someLength(), someLength(), 3000))
	}

	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		defer c.Close()
		for i, step := range script {
			if err := step(ctx, c); err != nil {
				return fmt.Errorf("step %d: %w", i, err)
			}
		}
		return nil
	})
	if left := g.net.Links(); left != 0 {
		t.Errorf("%d ends of links are still open", left)
	}
}

// TestShortcutBroken checks that all peers learn of a fault while p3 waits for p1, which is not its neighbour.
func TestShortcutBroken(t *testing.T) {
	for name, tt := range map[string]struct {
		fault func(*group)
		want  string
	}{
		"cut":   {func(g *group) { g.net.Cut("p1", "p3") }, "reset"},
		"kill":  {func(g *group) { g.net.Kill("p1") }, "link to p1"},
		"stall": {func(g *group) { g.net.Stall("p1") }, "p1 has been silent"},
		"close": {func(g *group) { g.comms[1].Close() }, "p1 has left"},
		"abort": {func(g *group) { g.comms[0].Abort(errors.New("a deadlock")) }, "a deadlock"},
	} {
		for _, start := range []func(*allreduce.Comm, allreduce.Vector, int) *allreduce.Work{(*allreduce.Comm).StartSend, (*allreduce.Comm).StartRecv} {
			synctest.Test(t, func(t *testing.T) {
				g := openBehind(t, 5, ringtest.Options{}, passes)
				g.traffic(messagesOf(1, 3, 1))
				w := start(g.comms[3], allreduce.Of(make([]int32, 1)), 1)
				synctest.Wait()
				tt.fault(g)

				errs := []error{w.Wait(g.within(2 * silence))}
				for _, rank := range []int{0, 2, 4} {
					<-g.comms[rank].Done()
					errs = append(errs, g.comms[rank].Err())
				}
				for _, err := range errs {
					if !errors.Is(err, ring.ErrBroken) || !strings.Contains(err.Error(), tt.want) {
						t.Errorf("%s: %v, want %q", name, err, tt.want)
					}
				}
			})
		}
	}
}

// TestShortcutMismatch has rank 1 disagree with the others when all shortcuts are open.
func TestShortcutMismatch(t *testing.T) {
	for want, calls := range map[string]struct{ usual, odd call }{
		"p2 sends 5000 int32, p1 expects 5001": {messagesOf(2, 1, 5000), messagesOf(2, 1, 5001)},
		"in an all-to-all p":                   {blocksOf(5000), blocksOf(5001)},
		"p1 requested a reduce-scatter":        {blocksOf(5000), reduceScatter(allreduce.Sum)},
	} {
		synctest.Test(t, func(t *testing.T) {
			g := openBehind(t, 4, ringtest.Options{}, passes)
			g.traffic(blocksOf(5000))
			errs := g.each(func(ctx context.Context, c *allreduce.Comm) error {
				if c.Rank() == 1 {
					return calls.odd(ctx, c)
				}
				return errors.Join(calls.usual(ctx, c), c.Barrier(ctx))
			})
			for rank, err := range errs {
				if !errors.Is(err, allreduce.ErrMismatch) || !strings.Contains(err.Error(), want) {
					t.Errorf("rank %d: %v, want %q", rank, err, want)
				}
			}
		})
	}
}

// FuzzShortcut has a peer send any frames on its shortcut and on the ring, and leave. The calls of p0 must end, and
// write nothing beside their vectors.
func FuzzShortcut(f *testing.F) {
	const f32, fromP2, toP2 = uint8(allreduce.Float32), 0x02, 0x20
	for _, op := range []uint8{0, 23, 24, 25} {
		for _, ranks := range []uint8{0, fromP2, toP2, 0x12} {
			for route := range uint8(4) {
				f.Add([]byte{op, f32, 0, 0, route, ranks, 0, 10, 0, 40, 0})
				f.Add([]byte{op, f32, 0, 0, route, ranks, 4, 10, 0, 0, 0, 1, 2, 3, 4})
			}
		}
	}

	f.Fuzz(func(t *testing.T, frames []byte) {
		synctest.Test(t, func(t *testing.T) {
			rings := openRings(t, 1, "p0", "p1", "p2")
			c := allreduce.New(rings[0], allreduce.Config{})
			none, block := allreduce.Of([]float32{}), allreduce.Of(make([]float32, 2048))
			exchange := c.StartAllToAll([]allreduce.Vector{none, none, block}, []allreduce.Vector{none, none, none})
			shortcut, err := rings[2].Shortcut(t.Context(), 0)
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()

			x := make([]float32, 12)
			calls := func(c *allreduce.Comm) error {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				sent := c.StartSend(allreduce.Of(make([]float32, 10)), 2)
				return errors.Join(c.Recv(ctx, allreduce.Of(x[1:11]), 2), sent.Wait(ctx), exchange.Wait(ctx))
			}
			lanes := []*ring.Lane{shortcut, rings[2].Lanes()[0]}
			answer(t, c, calls, func(b uint8) (*ring.Lane, uint16) { return lanes[b%2], uint16(b / 2) }, frames, rings[2], rings[1])
			if x[0] != 0 || x[11] != 0 {
				t.Error("written beside the vector")
			}
		})
	})
}
