package recorder

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
)

// Record starts the two goroutines of a Recorder. One samples the step count and memory every second into
// the black box. The other replicates new events to a neighbouring peer, which keeps a copy in case this
// host is lost, and measures that peer's clock offset. stop sends a last update, with how the peer ended.
func (r *Recorder) Record(ctx context.Context, p Peer, drained <-chan struct{}) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	post := make(chan struct{}, 1)
	running.Go(func() { r.watchSelf(ctx, p, drained, post) })
	running.Go(func() {
		m := &replicator{Recorder: r, peer: p}
		for {
			select {
			case <-post:
				m.send(ctx, sendTime)
			case <-ctx.Done():
				m.send(context.WithoutCancel(ctx), lastSend)
				return
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// A Peer is what a Recorder needs of the peer that it records.
type Peer struct {
	Meter interface {
		Committed() uint64        // steps
		Look(after time.Duration) // records a sign of life; the next is due after this time, never if 0
	}
	Neighbour func() (membership.Peer, bool) // the peer that keeps a copy of the box, if any
	Client    func() (*http.Client, error)   // for requests to other peers
	Memory    func() uint64                  // resident bytes
	Logger    *zap.Logger
	Leaves    func(event.Event) // is called when the peer is asked to drain
}

const (
	tickTime    = time.Second // between two samples of steps and memory
	memoryEvery = 10 * time.Second
)

// watchSelf samples this process at each tick, and signals post when an update for the neighbour is due.
func (r *Recorder) watchSelf(ctx context.Context, p Peer, drained <-chan struct{}, post chan<- struct{}) {
	tick := time.NewTicker(tickTime)
	defer tick.Stop()
	p.Meter.Look(tickTime)
	defer p.Meter.Look(0)
	w := sampler{r: r}
	for {
		select {
		case <-tick.C:
			w.sample(p)
			if w.updateDue() {
				select {
				case post <- struct{}{}:
				default: // an update is already pending
				}
			}
		case <-drained:
			drained = nil
			p.Leaves(event.Event{Kind: event.Draining, Steps: p.Meter.Committed()})
		case <-ctx.Done():
			return
		}
	}
}

// A sampler is the state of watchSelf from one tick to the next.
type sampler struct {
	r        *Recorder
	steps    uint64
	memory   uint64
	memoryAt time.Time
	ticks    int    // since the last update
	news     uint64 // Recorder.news at the last update
}

func (w *sampler) sample(p Peer) {
	now := time.Now()
	if steps := p.Meter.Committed(); steps != w.steps {
		w.steps = steps
		w.r.Hear(&event.Event{Kind: event.Steps, Steps: steps, Epoch: w.r.epoch.Load()})
	}
	used := p.Memory()
	w.r.memory.Store(used)
	if grown := used > w.memory+w.memory/4; grown || now.Sub(w.memoryAt) >= memoryEvery && used != w.memory {
		w.memory, w.memoryAt = used, now
		w.r.Hear(&event.Event{Kind: event.Memory, Value: int64(used)})
	}
	p.Meter.Look(tickTime)
}

// updateDue reports whether to send an update: at the first tick after an event, and otherwise every
// idleTicks as a sign of life.
func (w *sampler) updateDue() bool {
	news := w.r.news.Load()
	if w.ticks++; news == w.news && w.ticks < idleTicks {
		return false
	}
	w.news, w.ticks = news, 0
	return true
}

const (
	idleTicks  = 4 // shorter than the timeout of an idle connection
	sendTime   = 2 * time.Second
	lastSend   = 300 * time.Millisecond
	clockEvery = 30 * time.Second // interval of recording the neighbour's clock offset
)

// A boxUpdate is the body of POST /blackbox: the events that the neighbour's copy lacks.
type boxUpdate struct {
	Header blackbox.Header  `json:"header"`
	Gauge  blackbox.Gauge   `json:"gauge"`
	Events []blackbox.Event `json:"events"`
}

// An ack is the response to a boxUpdate.
type ack struct {
	Have  uint64 `json:"have"`  // sequence number of the newest event in the copy
	Clock int64  `json:"clock"` // of the neighbour, in nanoseconds since 1970
}

// A replicator sends the new events of this peer's box to a neighbour. Only one goroutine uses it.
type replicator struct {
	*Recorder
	peer  Peer
	to    membership.Peer
	have  uint64        // the last ack.Have
	slack time.Duration // uncertainty of the last recorded clock offset
	noted time.Time
}

// send sends an update. Events that do not arrive are sent again in the next; a new neighbour gets all
// recent events.
func (m *replicator) send(ctx context.Context, within time.Duration) {
	to, ok := m.peer.Neighbour()
	if !ok {
		return
	}
	if to.ID != m.to.ID {
		m.to, m.have, m.noted = to, 0, time.Time{}
	}
	events, gauge := m.box.Since(m.have)
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	began := time.Now()
	got, err := m.post(ctx, boxUpdate{m.box.Header(), gauge, events})
	if err != nil {
		m.peer.Logger.Debug("the neighbour did not get the black box", zap.String("peer", m.to.ID), zap.Error(err))
		return
	}
	m.have = got.Have
	m.noteClock(began, time.Since(began), got.Clock)
}

func (m *replicator) post(ctx context.Context, l boxUpdate) (got ack, err error) {
	body, err := json.Marshal(l)
	if err != nil {
		return got, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+m.to.Addr+"/blackbox", bytes.NewReader(body))
	if err != nil {
		return got, err
	}
	client, err := m.peer.Client()
	if err != nil {
		return got, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return got, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return got, fmt.Errorf("elastic: black box: %s", resp.Status)
	}
	err = json.NewDecoder(http.MaxBytesReader(nil, resp.Body, 1<<10)).Decode(&got)
	return got, err
}

// noteClock records the neighbour's clock offset, if the last record is old or twice as uncertain.
// The uncertainty is half the round trip.
func (m *replicator) noteClock(began time.Time, took time.Duration, there int64) {
	slack := took / 2
	if old := time.Since(m.noted) > clockEvery; !old && slack > m.slack/2 {
		return
	}
	m.slack, m.noted = slack, time.Now()
	m.Hear(&event.Event{
		Kind: event.Clock, Peers: []string{m.to.ID}, Value: there - began.Add(slack).UnixNano(), Slack: int64(slack),
	})
}
