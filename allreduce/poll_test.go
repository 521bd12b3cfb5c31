package allreduce_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestPolling lets several goroutines of each rank wait for works that they have
// started one after another, and for messages, over links that can be polled and
// whose windows are tiny. One of them polls at a time.
func TestPolling(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	noLeaks(t)
	for _, n := range few(4, 2, 3) {
		for _, opts := range []ringtest.Options{
			{Pollable: true},
			{Pollable: true, FrameBytes: 1 << 10, Window: 1 << 10},
			{Pollable: true, FrameBytes: 4 << 10, Window: 4 << 10, Lanes: 3, Delay: 300 * time.Microsecond},
		} {
			t.Run(fmt.Sprintf("%d %+v", n, opts), func(t *testing.T) {
				g := open(t, n, opts, allreduce.Config{InFlightBytes: 100000})
				r := rand.New(rand.NewPCG(11, uint64(n)))
				var todo []job
				count := 3 * len(jobs)
				if opts.Delay > 0 { // pollers spin through every delay
					count = len(jobs)
				}
				for i := range count {
					todo = append(todo, jobs[i%len(jobs)](r, ops[i%len(ops)], n, r.IntN(20)*r.IntN(2000)))
				}
				g.must(func(ctx context.Context, c *allreduce.Comm) error { return waitTogether(ctx, c, todo) })
				g.close()
			})
		}
	}
}

// waitTogether starts all jobs and waits for them in several goroutines, while it
// sends messages round.
func waitTogether(ctx context.Context, c *allreduce.Comm, todo []job) error {
	works := make(chan func() error, len(todo))
	for _, j := range todo {
		w := c.Start(j.vectors[c.Rank()], j.op)
		works <- func() error { return errors.Join(w.Wait(ctx), j.check(c.Rank())) }
	}
	close(works)
	errs := make([]error, 4)
	var all sync.WaitGroup
	for i := range 3 {
		all.Go(func() {
			for wait := range works {
				errs[i] = errors.Join(errs[i], wait())
			}
		})
	}
	all.Go(func() { errs[3] = passRound(ctx, c) })
	all.Wait()
	return errors.Join(errs...)
}

func passRound(ctx context.Context, c *allreduce.Comm) error {
	n := c.Size()
	for i := range 10 {
		x, y := random(3000, c.Rank()+i), make([]float32, 3000)
		w := c.StartSend(allreduce.Of(x), (c.Rank()+1)%n)
		if err := c.Recv(ctx, allreduce.Of(y), (c.Rank()+n-1)%n); err != nil {
			return err
		}
		if want := random(3000, (c.Rank()+n-1)%n+i); string(allreduce.Of(y).Bytes()) != string(allreduce.Of(want).Bytes()) {
			return fmt.Errorf("message %d to rank %d is wrong", i, c.Rank())
		}
		if err := w.Wait(ctx); err != nil {
			return err
		}
	}
	return nil
}

// TestNobodyPolls starts works right after one that was polled, and does not
// wait for them: they end nevertheless. Then a rank closes, and the others see it
// although they do nothing.
func TestNobodyPolls(t *testing.T) {
	noLeaks(t)
	for _, n := range []int{2, 3} {
		g := open(t, n, ringtest.Options{Pollable: true}, allreduce.Config{})
		for range 20 {
			g.must(func(ctx context.Context, c *allreduce.Comm) error {
				x := make([]float32, 50000)
				if err := c.AllReduce(ctx, allreduce.Of(x[:1]), allreduce.Sum); err != nil {
					return err
				}
				w := c.Start(allreduce.Of(x), allreduce.Sum)
				select {
				case <-w.Done():
					return nil
				case <-time.After(time.Minute):
					return errors.New("nobody received")
				}
			})
		}
		begin := time.Now()
		g.comms[0].Close()
		for rank, c := range g.comms[1:] {
			if n == 3 && rank == 0 {
				c.AllReduce(g.within(time.Minute), allreduce.Of(make([]float32, 3)), allreduce.Sum)
			}
		}
		for rank, c := range g.comms[1:] {
			if n == 2 {
				continue // a peer that has left breaks nothing as long as nobody needs it
			}
			select {
			case <-c.Done():
			case <-time.After(soon):
				t.Errorf("rank %d does not see after %v that the ring is broken", rank+1, time.Since(begin))
			}
		}
		g.close()
	}
}

// TestPollerGivesUp ends the context of a rank that polls and waits for one that
// never comes, early, while it still spins, and late, while it sleeps.
func TestPollerGivesUp(t *testing.T) {
	noLeaks(t)
	for _, patience := range []time.Duration{0, 100 * time.Microsecond, 20 * time.Millisecond} {
		for _, length := range []int{1, 1 << 20} {
			g := open(t, 3, ringtest.Options{Pollable: true, Window: 8 << 10}, allreduce.Config{})
			begin := time.Now()
			errs := g.each(func(ctx context.Context, c *allreduce.Comm) error {
				if c.Rank() == 0 {
					<-c.Done()
					return c.Err()
				}
				if c.Rank() == 1 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, patience)
					defer cancel()
				}
				return c.AllReduce(ctx, allreduce.Of(make([]float32, length)), allreduce.Sum)
			})
			for rank, err := range errs {
				if !errors.Is(err, ring.ErrBroken) {
					t.Errorf("rank %d: %v, want ErrBroken", rank, err)
				}
			}
			if d := time.Since(begin) - patience; d > soon {
				t.Errorf("all knew after %v", d)
			}
			g.close()
		}
	}
}

// TestPollerSeesEnd closes a rank while the others poll.
func TestPollerSeesEnd(t *testing.T) {
	noLeaks(t)
	for _, opts := range []ringtest.Options{{Pollable: true}, {Pollable: true, Window: 1 << 10, FrameBytes: 4 << 10}} {
		for _, n := range []int{2, 4} {
			g := open(t, n, opts, allreduce.Config{})
			closing(g)
			g.close()
		}
	}
}

// TestPollersDisagree: ErrMismatch for all, also while all poll.
func TestPollersDisagree(t *testing.T) {
	noLeaks(t)
	for range 10 {
		g := open(t, 3, ringtest.Options{Pollable: true, Window: 1 << 10}, allreduce.Config{})
		errs := g.each(func(ctx context.Context, c *allreduce.Comm) error {
			return c.AllReduce(ctx, allreduce.Of(make([]float32, 20000+c.Rank()/2)), allreduce.Sum)
		})
		for rank, err := range errs {
			if !errors.Is(err, allreduce.ErrMismatch) {
				t.Errorf("rank %d: %v, want ErrMismatch", rank, err)
			}
		}
		g.close()
	}
}

// A mixed transport has links that cannot be polled to some of the peers, as there are to
// those of this host when others are reached over TCP. The others wake who waits there again
// and again, so that the goroutine that receives soon leaves them to who polls.
type mixed struct {
	ring.Transport
	near map[string]string
}

type restless struct{ ring.Pollable }

func (l restless) Await() error {
	time.Sleep(50 * time.Microsecond)
	return nil // too early, mostly
}

func (t mixed) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	l, err := t.Transport.Dial(ctx, e)
	return t.link(l, e), err
}

func (t mixed) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	l, err := t.Transport.Accept(ctx, e)
	return t.link(l, e), err
}

func (t mixed) link(l ring.Link, e ring.Edge) ring.Link {
	switch {
	case l == nil:
		return nil
	case t.near[e.Self] == e.Peer:
		return struct{ ring.Link }{l}
	}
	return restless{l.(ring.Pollable)}
}

// TestPollerSendsFirst: four peers on two hosts wait for each other's first frames. Who
// sleeps on a lane to the other host has sent its own on the lane that it does not poll.
func TestPollerSendsFirst(t *testing.T) {
	noLeaks(t)
	net := ringtest.NewNet(ringtest.Options{Pollable: true})
	near := map[string]string{"p0": "p1", "p1": "p0", "p2": "p3", "p3": "p2"}
	g := &group{TB: t, net: net, chords: true}
	g.join(4, func(int) allreduce.Config { return allreduce.Config{} }, func(self string) ring.Transport { return mixed{net.Transport(self), near} })
	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		for i := range 50 {
			x := []float32{float32(c.Rank() + i)}
			if err := c.AllReduceBy(ctx, allreduce.Dissemination, allreduce.Of(x), allreduce.Sum); err != nil {
				return err
			}
			if x[0] != float32(6+4*i) {
				return fmt.Errorf("sum %v, want %d", x[0], 6+4*i)
			}
		}
		return nil
	})
	g.close()
}

// A failingSender is a transport on which sending fails while a frame is being received, whose body
// has arrived in full.
type failingSender struct {
	ring.Transport
	begun    chan struct{} // closed when a frame has begun to be sent
	once     sync.Once
	received bool // a header has come since; belongs to the poller
}

type failingLink struct {
	ring.Pollable
	*failingSender
	body bytes.Reader
}

func (t *failingSender) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return t.link(t.Transport.Dial(ctx, e))
}

func (t *failingSender) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return t.link(t.Transport.Accept(ctx, e))
}

func (t *failingSender) link(l ring.Link, err error) (ring.Link, error) {
	if err != nil {
		return nil, err
	}
	return &failingLink{Pollable: l.(ring.Pollable), failingSender: t}, nil
}

func (l *failingLink) Close() error { return l.Pollable.Close() }

// Send is only called for a collective if a heartbeat has kept the poller from the lane.
func (l *failingLink) Send(h ring.Header, body []byte) error {
	if h.Kind != ring.Data {
		return l.Pollable.Send(h, body)
	}
	l.once.Do(func() { close(l.begun) })
	return errors.New("no way out")
}

func (l *failingLink) Push(bool) (bool, error) {
	if l.received {
		return false, errors.New("no way out")
	}
	l.once.Do(func() { close(l.begun) })
	return false, nil
}

// Poll waits for the next frame of a collective, and keeps its body.
func (l *failingLink) Poll() (h ring.Header, ok bool, err error) {
	select {
	case <-l.begun:
	default:
		return l.Pollable.Poll()
	}
	for err == nil && (!ok || h.Kind != ring.Data) {
		h, ok, err = l.Pollable.Poll()
	}
	if err == nil {
		body := make([]byte, h.Length)
		_, err = io.ReadFull(l.Pollable, body)
		l.body.Reset(body)
		l.received = true
	}
	return h, ok, err
}

func (l *failingLink) Read(b []byte) (int, error) {
	if l.body.Len() == 0 {
		return l.Pollable.Read(b)
	}
	return l.body.Read(b)
}

// TestPollerCannotSend: a poller that has stopped in the middle of a frame, because it cannot send,
// does not go on when the frame turns out to be complete.
func TestPollerCannotSend(t *testing.T) {
	noLeaks(t)
	net := ringtest.NewNet(ringtest.Options{Pollable: true})
	failing := &failingSender{Transport: net.Transport("p0"), begun: make(chan struct{})}
	g := &group{TB: t, net: net}
	g.join(2, func(int) allreduce.Config { return allreduce.Config{} }, func(self string) ring.Transport {
		if self == "p0" {
			return failing
		}
		return net.Transport(self)
	})
	for rank, err := range g.each(func(ctx context.Context, c *allreduce.Comm) error {
		if c.Rank() == 1 {
			<-failing.begun
		}
		return c.AllReduce(ctx, allreduce.Of(make([]float32, 4000)), allreduce.Sum)
	}) {
		if !errors.Is(err, ring.ErrBroken) {
			t.Errorf("rank %d: %v, want a broken ring", rank, err)
		}
	}
}
