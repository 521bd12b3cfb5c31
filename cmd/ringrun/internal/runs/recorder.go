package runs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// A Recorder streams the spans (timed activities) of all peers of a run, converts them to the local clock,
// and writes them to a timeline file. It has a goroutine for each peer, and polls for peers that join.
// "ringrun trace" and the launcher's -trace use it.
type Recorder struct {
	ask   *Client
	t     *timeline
	steps uint64 // number of steps to record; 0: all
	ctx   context.Context
	stop  context.CancelFunc

	epoch atomic.Uint64 // of the view in which the last collective was traced

	readers sync.WaitGroup
	writers sync.WaitGroup

	mu     sync.Mutex
	known  map[string]elastic.StatusPeer
	live   int      // running readers
	failed []Answer // peers whose stream failed, with the error
}

const (
	recordEvery    = 200 * time.Millisecond // interval of writing complete collectives
	discoverEvery  = time.Second            // interval of polling for new peers
	clockEvery     = 10 * time.Second       // interval of measuring clock offsets, which drift
	traceRetry     = 100 * time.Millisecond
	tracePatience  = 10 * time.Second // how long to retry a peer that is still joining
	RecordFarewell = time.Second      // wait for the last spans after the run has ended
)

// TraceLimits limit how much a Recorder keeps.
type TraceLimits struct {
	steps     uint64
	Megabytes int
}

// NewRecorder starts recording to file, until Close is called or ctx ends.
func NewRecorder(ctx context.Context, a *Client, file string, l TraceLimits) (*Recorder, error) {
	t, err := newTimeline(file, int64(l.Megabytes)<<20, time.Now())
	if err != nil {
		return nil, err
	}
	r := &Recorder{ask: a, t: t, steps: l.steps, known: map[string]elastic.StatusPeer{}}
	r.ctx, r.stop = context.WithCancel(ctx)
	r.writers.Go(r.write)
	r.writers.Go(r.discover)
	return r, nil
}

// Add starts recording a peer, unless it is already known. On a nil Recorder it does nothing.
func (r *Recorder) Add(p elastic.StatusPeer) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, known := r.known[p.ID]; known || r.ctx.Err() != nil {
		return
	}
	r.known[p.ID] = p
	r.live++
	r.readers.Go(func() {
		err := r.follow(p)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.live--
		if err != nil {
			r.failed = append(r.failed, Answer{Peer: p, Err: err})
		}
	})
}

func (r *Recorder) write() {
	for now := range proc.Ticks(r.ctx, recordEvery) {
		r.t.flush(r.reading(), now)
	}
}

// reading returns how many peers are being read.
func (r *Recorder) reading() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.live
}

// discover periodically adds the peers in the view of the first known peer that answers. A status costs that
// peer milliseconds, so discover does not ask while the spans show that the view is the same.
func (r *Recorder) discover() {
	var known uint64
	for range proc.Ticks(r.ctx, discoverEvery) {
		if known > 0 && known == r.epoch.Load() && r.reading() > 0 {
			continue
		}

		for _, p := range r.peers() {
			if s, err := r.ask.Status(r.ctx, p.Addr); err == nil {
				for _, q := range s.Peers {
					r.Add(q)
				}
				known = s.Epoch
				break
			}
		}
	}
}

func (r *Recorder) peers() []elastic.StatusPeer {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.known))
}

// follow records a peer until it ends.
func (r *Recorder) follow(p elastic.StatusPeer) error {
	began := time.Now()
	for {
		ahead, err := r.ask.ClockOf(r.ctx, p.Addr)
		if err == nil {
			err = r.read(p, ahead)
		}
		if err == nil || r.ctx.Err() != nil {
			return nil
		}
		if !errors.As(err, new(notYet)) || time.Since(began) > tracePatience {
			return err
		}
		if proc.Sleep(r.ctx, traceRetry) != nil {
			return nil
		}
	}
}

// notYet is the error for a peer that is still joining.
type notYet struct{ error }

func (r *Recorder) read(p elastic.StatusPeer, ahead int64) error {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	resp, err := r.ask.request(ctx, http.MethodGet, p.Addr, "/trace")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	switch got := resp.Header.Get("Content-Type"); {
	case resp.StatusCode == http.StatusServiceUnavailable:
		return notYet{fmt.Errorf("peer at %s: %s", p.Addr, resp.Status)}
	case resp.StatusCode != http.StatusOK || got != elastic.SpanType:
		return fmt.Errorf("peer at %s: %s, %q; expected %q: was its program built with another version of ringrun?", p.Addr, resp.Status, got, elastic.SpanType)
	}
	var later atomic.Int64
	later.Store(ahead)
	var clocks sync.WaitGroup
	defer clocks.Wait()
	defer cancel()
	clocks.Go(func() { r.watchClock(ctx, p.Addr, &later) })
	return r.spans(p, elastic.NewSpanReader(resp.Body), &later)
}

// spans copies a peer's spans to the timeline, subtracting the offset of its clock.
func (r *Recorder) spans(p elastic.StatusPeer, in *elastic.SpanReader, ahead *atomic.Int64) error {
	to := r.t.peer(p.ID)
	off := ahead.Load()
	for {
		s, err := in.Next()
		switch {
		case errors.Is(err, elastic.ErrSpan):
			return fmt.Errorf("peer at %s: %w", p.Addr, err)
		case err != nil: // the peer or the recorder has ended
			return nil
		case r.steps > 0 && s.Step >= r.steps:
			return nil
		}
		if s.Track == elastic.Collectives && s.Epoch != r.epoch.Load() {
			r.epoch.Store(s.Epoch)
		}

		s.Begin -= off
		s.End -= off
		r.t.add(to, s, time.Now())
		if s.Track == elastic.Phases { // change the offset only between phases, so nested spans stay nested
			off = ahead.Load()
		}
	}
}

func (r *Recorder) watchClock(ctx context.Context, addr string, ahead *atomic.Int64) {
	for range proc.Ticks(ctx, clockEvery) {
		if d, err := r.ask.ClockOf(ctx, addr); err == nil {
			ahead.Store(d)
		}
	}
}

// Wait blocks until all peers have ended, or ctx has.
func (r *Recorder) Wait(ctx context.Context) {
	for range proc.Ticks(ctx, traceRetry) {
		if r.reading() == 0 {
			return
		}
	}
}

// Close stops recording, completes the file, and prints a summary.
func (r *Recorder) Close(out *console.Printer) error {
	r.mu.Lock() // Add does nothing from now on
	r.stop()
	r.mu.Unlock()
	r.readers.Wait()
	r.writers.Wait()
	err := r.t.close()
	if err == nil {
		out.Note("%s: %d spans of %s", r.t.name, r.t.spans, console.Count(len(r.t.peers), "peer"))
	}
	if r.t.lost > 0 {
		out.Note("%d more spans arrived too fast to be recorded", r.t.lost)
	}
	return errors.Join(Together(r.failed), err)
}

// TraceCommand returns "ringrun trace".
func TraceCommand() *cli.Command {
	return &cli.Command{
		Name: "trace", Usage: "record a timeline of all peers, for chrome://tracing or ui.perfetto.dev", ArgsUsage: "[ADDR]",
		Flags: AskFlags(settings.Table{
			{At: new(string), Flag: "o", Path: true, Default: "trace.json", Help: "write the timeline to this `FILE`"},
			{At: new(time.Duration), Flag: "for", Default: "5s", Min: "1ms", Help: "record for this `TIME`, or until Ctrl-C"},
		}),
		Action: Asking(func(ctx context.Context, c *cli.Command, a *Client) error {
			ctx, _ = proc.Signals(ctx)
			ctx, cancel := context.WithTimeout(ctx, c.Duration("for"))
			defer cancel()
			return traceRun(ctx, a, c.String("o"), console.NewPrinter(os.Stdout, os.Stderr))
		}),
	}
}

// TraceOptions are the launcher's options for recording a run from its start.
type TraceOptions struct {
	File string
	TraceLimits
}

// Settings returns the options -trace, -trace-steps and -trace-mb.
func (o *TraceOptions) Settings() settings.Table {
	return settings.Table{
		{At: &o.File, Flag: "trace", Path: true, Help: "record a timeline of all peers, from the first step on, to this `FILE`"},
		{At: &o.steps, Flag: "trace-steps", Help: "trace the first `N` steps only"},
		{At: &o.Megabytes, Flag: "trace-mb", Default: "256", Min: "1", Help: "rotate the trace file at this size in `MB`: trace.json becomes trace.1.json, and a new file begins"},
	}
}

// traceRun records until ctx or all peers have ended.
func traceRun(ctx context.Context, a *Client, file string, out *console.Printer) error {
	answers, err := a.All(ctx)
	if err != nil {
		return err
	}
	r, err := NewRecorder(ctx, a, file, TraceLimits{Megabytes: 256})
	if err != nil {
		return err
	}
	for _, p := range Living(answers) {
		r.Add(p)
	}
	r.Wait(ctx)
	return r.Close(out)
}

// clockSamples is how often ClockOf reads a peer's clock.
const clockSamples = 8

// ClockOf returns by how many nanoseconds the clock of a peer is ahead of ours.
//
// The peer reads its clock between the request and the answer, so each sample bounds the offset from both sides. The
// result is 0 if the bounds allow that: a peer that computes notices a request late, so their middle would be
// milliseconds off even on this host.
func (a *Client) ClockOf(ctx context.Context, addr string) (ahead int64, err error) {
	least, most := int64(math.MinInt64), int64(math.MaxInt64)
	for range clockSamples {
		var b strings.Builder
		began := time.Now()
		if err := a.Get(ctx, addr, "/clock", &b); err != nil {
			return 0, err
		}
		took := time.Since(began)
		there, err := strconv.ParseInt(b.String(), 10, 64)
		if err != nil {
			return 0, fmt.Errorf("peer at %s: invalid clock reading %q", addr, b.String())
		}
		least = max(least, there-began.Add(took).UnixNano())
		most = min(most, there-began.UnixNano())
	}

	if least <= 0 && most >= 0 {
		return 0, nil
	}
	return least + (most-least)/2, nil
}
