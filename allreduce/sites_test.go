package allreduce_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// places are those of peers, each with one line to the others; time is virtual.
type places struct {
	of   string        // the place of each peer, a letter
	rate float64       // bytes a second of a line, each way
	rtt  time.Duration // from one place to another and back

	mu     sync.Mutex
	free   map[string]time.Time // when a line, "up a" or "down a", has passed on what it has
	passed map[string]int       // bytes that have gone over it
}

// pass returns when a frame is through a line at which it is at a time.
func (p *places) pass(line string, size int, at time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free[line].Before(at) {
		p.free[line] = at
	}
	p.free[line] = p.free[line].Add(time.Duration(float64(size) / p.rate * float64(time.Second)))
	p.passed[line] += size
	return p.free[line]
}

// bytesOver returns the bytes that have gone over a line. Heartbeats add to them at any time.
func (p *places) bytesOver(line string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.passed[line]
}

func (p *places) place(peer string) string {
	var rank int
	fmt.Sscanf(peer, "p%d", &rank)
	return p.of[rank : rank+1]
}

// open opens a ring of all peers.
func (p *places) open(t testing.TB, cfg allreduce.Config, mesh bool) *group {
	p.free, p.passed = map[string]time.Time{}, map[string]int{}
	wires := ringtest.NewNet(ringtest.Options{FrameBytes: 256 << 10, Window: 4 << 20})
	g := &group{TB: t, net: wires, chords: true, mesh: mesh}
	g.join(len(p.of), func(int) allreduce.Config { return cfg }, func(self string) ring.Transport {
		return distant{wires.Transport(self), p}
	})
	return g
}

type distant struct {
	ring.Transport
	*places
}

func (d distant) Dial(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return d.over(e)(d.Transport.Dial(ctx, e))
}

func (d distant) Accept(ctx context.Context, e ring.Edge) (ring.Link, error) {
	return d.over(e)(d.Transport.Accept(ctx, e))
}

func (d distant) over(e ring.Edge) func(ring.Link, error) (ring.Link, error) {
	return func(l ring.Link, err error) (ring.Link, error) {
		from, to := d.place(e.Self), d.place(e.Peer)
		if err != nil || from == to {
			return l, err
		}
		far := &long{Link: l, places: d.places, from: "up " + from, to: "down " + to, sent: make(chan parcel, 1<<12), closed: make(chan struct{})}
		go far.carry()
		return far, nil
	}
}

// A long link leaves its place and comes to another one.
type long struct {
	ring.Link
	*places
	from, to string
	sent     chan parcel
	once     sync.Once
	closed   chan struct{}
}

type parcel struct {
	ring.Header
	body []byte
	due  time.Time
}

// carry delivers frames when they are due, and closes the link below after the last one.
func (l *long) carry() {
	defer l.Link.Close()
	for {
		select {
		case p := <-l.sent:
			time.Sleep(time.Until(p.due))
			if l.Link.Send(p.Header, p.body) != nil {
				return
			}
		case <-l.closed:
			if len(l.sent) == 0 {
				return
			}
		}
	}
}

// Send returns when the line has nearly taken the frame.
func (l *long) Send(h ring.Header, body []byte) error {
	size := ring.HeaderBytes + len(body)
	takes := time.Duration(float64(size) / l.rate * float64(time.Second))
	out := l.pass(l.from, size, time.Now())
	select {
	case l.sent <- parcel{h, bytes.Clone(body), l.pass(l.to, size, out.Add(l.rtt/2-takes))}:
	case <-l.closed:
		return net.ErrClosed
	}
	time.Sleep(time.Until(out.Add(-20 * time.Millisecond)))
	return nil
}

func (l *long) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// takes returns how long an all-reduce takes, and how many vectors go over each line.
func (p *places) takes(t *testing.T, cfg allreduce.Config, size int, tell func(context.Context, *allreduce.Comm, []string) error) (took time.Duration, vectors float64) {
	synctest.Test(t, func(t *testing.T) {
		g := p.open(t, cfg, cfg.Codec != nil)
		if tell != nil {
			g.must(func(ctx context.Context, c *allreduce.Comm) error { return tell(ctx, c, strings.Split(p.of, "")) })
		}
		before := p.bytesOver("up a")
		begun := time.Now()
		g.must(func(ctx context.Context, c *allreduce.Comm) error {
			x := random(size/4, c.Rank())
			if tell == nil {
				return c.AllReduceBy(ctx, allreduce.Ring, allreduce.Of(x), allreduce.Sum)
			}
			return c.AllReduce(ctx, allreduce.Of(x), allreduce.Sum)
		})
		took, vectors = time.Since(begun), float64(p.bytesOver("up a")-before)/float64(size)
		g.close()
		time.Sleep(time.Minute) // for what is still on its way
	})
	return took, vectors
}

// bySites tells a Comm where its peers are, and lets it measure the lines.
func bySites(ctx context.Context, c *allreduce.Comm, sites []string) error {
	if err := c.BySites(ctx, sites); err != nil {
		return err
	}
	_, err := c.Tune(ctx, nil)
	return err
}

// TestSites: three peers at each of three sites take two steps between the sites, where a ring that
// goes to and fro takes sixteen. A line carries what must be, and no more, or less if it is
// compressed.
func TestSites(t *testing.T) {
	line := places{of: "abcabcabc", rate: 50e6 / 8, rtt: 60 * time.Millisecond}
	for _, tt := range []struct {
		name           string
		size           int
		cfg            allreduce.Config
		times, vectors float64
	}{
		{"raw", 64 << 10, allreduce.Config{}, 5, 1.36},
		{"int8", 64 << 10, allreduce.Config{Codec: codec.Int8{}}, 6.5, 0.37},
		{"packed", 400 << 10, allreduce.Config{Pack: new(codec.Zstd)}, 4, 1.14},
	} {
		ring, _ := line.takes(t, allreduce.Config{}, tt.size, nil)
		took, vectors := line.takes(t, tt.cfg, tt.size, bySites)
		if times := ring.Seconds() / took.Seconds(); times < tt.times || vectors > tt.vectors {
			t.Errorf("%s: %v, %.2f times as fast as a ring, and %.2f vectors go over a line; want %v times and %v", tt.name, took, times, vectors, tt.times, tt.vectors)
		}
	}
}

// TestSitesAlone: peers with a site each, and two sites, have the fewest steps between them, too.
func TestSitesAlone(t *testing.T) {
	for of, steps := range map[string]float64{"ab": 1, "aabbb": 1, "abcd": 2} {
		line := places{of: of, rate: 1e9, rtt: 100 * time.Millisecond}
		if took, _ := line.takes(t, allreduce.Config{}, 64<<10, bySites); took.Seconds() > 0.05*steps+0.01 {
			t.Errorf("%s: %v, want %v times the way of 50ms", of, took, steps)
		}
	}
}

func slowLines() *allreduce.Costs {
	slow := new(allreduce.Costs)
	for i := range slow {
		slow[i] = allreduce.Cost{Step: 30e6, Bytes: [3]float64{0, 2.6e6, 42e6}}
	}
	return slow
}

// TestSitesTunedMeanwhile: peers may hear what lines cost while vectors are on their way, each at
// another moment.
func TestSitesTunedMeanwhile(t *testing.T) {
	const sites = "aabbcc"
	g := openChords(t, len(sites), ringtest.Options{FrameBytes: 64 << 10}, allreduce.Config{Pack: new(codec.Zstd)})
	defer g.close()
	g.must(func(ctx context.Context, c *allreduce.Comm) error {
		if err := c.BySites(ctx, strings.Split(sites, "")); err != nil {
			return err
		}
		var works []*allreduce.Work
		for range 20 {
			works = append(works, c.Start(allreduce.Of(make([]float32, 1<<18)), allreduce.Sum))
		}
		_, err := c.Tune(ctx, slowLines())
		for _, w := range works {
			err = errors.Join(err, w.Wait(ctx))
		}
		return err
	})
}

// TestSitesBits: to compress what goes between sites changes no bit, and where each peer has its
// own site the bits are those of a ring.
func TestSitesBits(t *testing.T) {
	slow := slowLines()
	for _, sites := range few("abcd", "abcabc", "ab", "aabbb") {
		for _, op := range []allreduce.Op{allreduce.Sum, allreduce.Mean} {
			var was string
			for _, pack := range []allreduce.Codec{nil, new(codec.Zstd)} {
				g := openChords(t, len(sites), ringtest.Options{FrameBytes: 64 << 10}, allreduce.Config{Pack: pack})
				x, y := make([][]float32, len(sites)), make([][]float32, len(sites))
				g.must(func(ctx context.Context, c *allreduce.Comm) error {
					if err := c.BySites(ctx, strings.Split(sites, "")); err != nil {
						return err
					}
					if _, err := c.Tune(ctx, slow); err != nil {
						return err
					}
					if c.Packs(1<<20) != (pack != nil) {
						return fmt.Errorf("packs: %v", c.Packs(1<<20))
					}
					x[c.Rank()], y[c.Rank()] = random(150001, c.Rank()), random(150001, c.Rank())
					return errors.Join(c.AllReduce(ctx, allreduce.Of(x[c.Rank()]), op), c.AllReduceBy(ctx, allreduce.Ring, allreduce.Of(y[c.Rank()]), op))
				})
				sameBits(g, x, sites)
				bits := string(allreduce.Of(x[0]).Bytes())
				if was != "" && bits != was {
					t.Errorf("%s, %v: other bits when compressed", sites, op)
				}
				if was = bits; (sites == "ab" || sites == "abcd") && bits != string(allreduce.Of(y[0]).Bytes()) {
					t.Errorf("%s, %v: other bits than a ring's", sites, op)
				}
				g.close()
			}
		}
	}
}
