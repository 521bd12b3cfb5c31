package web

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// A watcher polls GET /glance on all peers of a run while a page is open, and publishes a snapshot after
// each poll. It discovers the peers from a few seed addresses: each answer lists the peers of the view.
type watcher struct {
	client *http.Client
	seeds  func() []string // addresses to ask when no peer answers
	every  time.Duration   // between two polls

	mu         sync.Mutex // guards all below
	pages      int        // open pages
	stop       context.CancelFunc
	stopped    chan struct{}
	peers      map[string]*peerState // by address
	view       status                // the status with the newest view
	before     []peer                // the peers of the previous view
	viewSince  time.Time             // when view was first seen
	log        eventLog
	points     []event.Point // by the clock of this host
	newest     int64         // time of the last point, by its peer's clock
	pointsFrom string        // the address of that peer
	over       bool          // pollLast has begun
	snapshot   *snapshot
	changed    chan struct{} // closed and replaced with each new snapshot
}

const (
	pollEvery  = time.Second            // as often as peers update their numbers
	pollWait   = 250 * time.Millisecond // wait for answers before publishing without the rest
	pollRounds = 3                      // rounds per poll: newly discovered peers are asked at once
	askTimeout = 1900 * time.Millisecond
	lostAfter  = 2200 * time.Millisecond // a peer without an answer for this long is shown as silent
	goneFor    = 15 * time.Second        // how long departed peers stay on the page
	maxAnswer  = 4 << 20                 // bytes
	fewPeers   = 64                      // see stretch
	maxKnown   = 4096                    // addresses of peers
	maxEvents  = 500
	maxPoints  = 600
)

// A glance is a peer's answer to GET /glance; see elastic.Glance. Raw is passed to the page unchanged.
type glance struct {
	Now    int64           `json:"now"`
	Ended  bool            `json:"ended"`
	Last   uint64          `json:"last"`
	Raw    json.RawMessage `json:"status"`
	Events []event.Note    `json:"events"`
	Points []event.Point   `json:"points"`

	status status // the fields of Raw that the watcher needs
}

type status struct {
	ID      string             `json:"id"`
	Epoch   uint64             `json:"epoch"`
	Steps   uint64             `json:"steps"`
	Peers   []peer             `json:"peers"`
	Phase   string             `json:"phase"`
	InPhase float64            `json:"in_phase"`
	Shares  map[string]float64 `json:"shares"`
}

type peer struct {
	ID   string `json:"id"`
	Addr string `json:"addr"`
}

// A peerState is what the watcher knows about one address.
type peerState struct {
	addr   string
	since  time.Time // when its address became known
	asking bool      // a request is in flight
	ok     time.Time // time of the last answer; zero if none
	why    error     // error of the last request
	last   glance
	events uint64 // sequence number of its last event
}

func newWatcher(client *http.Client, seeds func() []string) *watcher {
	return &watcher{client: client, seeds: seeds, every: pollEvery, peers: map[string]*peerState{}, changed: make(chan struct{})}
}

// open is called for each page that opens. The first one starts the polling, and the last close stops it.
func (w *watcher) open() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pages++
	if w.pages > 1 {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	before, stopped := w.stopped, make(chan struct{})
	w.stop, w.stopped = cancel, stopped
	go func() {
		defer close(stopped)
		if before != nil {
			<-before
		}
		w.run(ctx)
	}()
}

func (w *watcher) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pages--; w.pages == 0 {
		w.stop()
	}
}

// wait returns when the polling has stopped, after the last close.
func (w *watcher) wait() {
	w.mu.Lock()
	stopped := w.stopped
	w.mu.Unlock()
	if stopped != nil {
		<-stopped
	}
}

func (w *watcher) run(ctx context.Context) {
	var asking sync.WaitGroup
	defer asking.Wait()
	tick := time.NewTicker(w.every)
	defer tick.Stop()
	var waits atomic.Bool
	for {
		w.poll(ctx, &asking)
		if addr := w.firstAnswering(); addr != "" && waits.CompareAndSwap(false, true) {
			asking.Go(func() {
				defer waits.Store(false)
				w.awaitLast(ctx, addr)
			})
		}
		tick.Reset(stretch(w.every, w.size()))
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// firstAnswering returns the address of the first peer of the view that answers, or "".
func (w *watcher) firstAnswering() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.view.Peers {
		if p := w.peers[m.Addr]; p != nil && !p.ok.IsZero() && p.why == nil {
			return m.Addr
		}
	}
	return ""
}

// awaitLast long-polls a peer for its final status. A regular poll would miss it, because the peer exits.
func (w *watcher) awaitLast(ctx context.Context, addr string) {
	g, err := w.fetch(ctx, "http://"+addr+"/last")
	if err != nil {
		return // the peer died
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if p := w.peers[addr]; p != nil && p.last.status.ID == g.status.ID {
		p.last = g
	}
}

// stretch multiplies d by peers/fewPeers, rounded up. This bounds the request rate for a large group,
// and gives its peers longer to answer.
func stretch(d time.Duration, peers int) time.Duration {
	return d * time.Duration(max(1, (peers+fewPeers-1)/fewPeers))
}

// poll asks all peers, and makes a snapshot when they have answered, or after pollWait.
func (w *watcher) poll(ctx context.Context, asking *sync.WaitGroup) {
	late := time.After(pollWait)
	who := w.targets(time.Now())
	for range pollRounds {
		if len(who) == 0 || !w.askAll(ctx, asking, who, late) {
			break
		}
		who = w.unasked()
	}
	if ctx.Err() == nil {
		w.publish()
	}
}

// publish makes a snapshot for the open pages.
func (w *watcher) publish() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.snapshot = w.buildSnapshot(time.Now())
	close(w.changed)
	w.changed = make(chan struct{})
}

// pollLast asks all peers once more after the run has ended, even those with a request in flight, and
// publishes the final snapshot.
func (w *watcher) pollLast() {
	ctx, cancel := context.WithTimeout(context.Background(), askTimeout)
	defer cancel()
	var asking sync.WaitGroup
	w.mu.Lock()
	w.over = true
	for _, p := range w.peers {
		asking.Go(func() { w.ask(ctx, p) })
	}
	w.mu.Unlock()
	asking.Wait()
	w.publish()
}

// askAll asks peers concurrently, and reports whether all requests finished before late fired.
func (w *watcher) askAll(ctx context.Context, asking *sync.WaitGroup, who []*peerState, late <-chan time.Time) bool {
	answered := make(chan struct{}, len(who))
	for _, p := range who {
		asking.Go(func() {
			w.ask(ctx, p)
			answered <- struct{}{}
		})
	}
	for range who {
		select {
		case <-answered:
		case <-late:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// unasked returns the peers of the view that were never asked, and marks them as being asked.
func (w *watcher) unasked() (all []*peerState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.view.Peers {
		if p := w.peer(m.Addr); !p.asking && p.ok.IsZero() && p.why == nil && len(all) < maxKnown {
			p.asking = true
			all = append(all, p)
		}
	}
	return all
}

// targets returns the peers to ask now, and marks them as being asked: those of the view or, if none of
// these has answered recently, the seeds and all addresses ever known.
func (w *watcher) targets(now time.Time) (all []*peerState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	inView, heard := map[string]bool{}, false
	for _, m := range w.view.Peers {
		inView[m.Addr] = true
		heard = now.Sub(w.peer(m.Addr).ok) < stretch(lostAfter, len(w.view.Peers)) || heard
	}
	if !heard {
		w.mu.Unlock() // seeds may read files
		seeds := w.seeds()
		w.mu.Lock()
		for _, addr := range seeds {
			w.peer(addr)
		}
	}
	for addr, p := range w.peers {
		if !p.asking && len(all) < maxKnown && (!heard || inView[addr]) {
			p.asking = true
			all = append(all, p)
		}
	}
	return all
}

// size returns the number of peers in the view.
func (w *watcher) size() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.view.Peers)
}

// peer returns the state of an address, adding it if it is new. At maxKnown it evicts the address that
// has been silent longest. The caller holds w.mu.
func (w *watcher) peer(addr string) *peerState {
	if p := w.peers[addr]; p != nil {
		return p
	}
	if len(w.peers) >= maxKnown {
		oldest := ""
		for a, p := range w.peers {
			if !p.asking && (oldest == "" || p.ok.Before(w.peers[oldest].ok)) {
				oldest = a
			}
		}
		delete(w.peers, oldest)
	}
	p := &peerState{addr: addr, since: time.Now()}
	w.peers[addr] = p
	return p
}

// ask requests a glance from a peer, and records the answer or the error.
func (w *watcher) ask(ctx context.Context, p *peerState) {
	w.mu.Lock()
	query := fmt.Sprintf("http://%s/glance?events=%d", p.addr, p.events)
	if w.pointsFrom == p.addr || w.pointsFrom == "" {
		query += fmt.Sprintf("&points=%d", w.newest)
	}
	w.mu.Unlock()
	ctx, cancel := context.WithTimeoutCause(ctx, stretch(askTimeout, w.size()), errSilent)
	defer cancel()
	g, err := w.fetch(ctx, query)
	w.mu.Lock()
	defer w.mu.Unlock()
	p.asking = false
	now := time.Now()
	if err != nil {
		p.why = err
		if w.pointsFrom == p.addr {
			w.pointsFrom, w.newest = "", 0
		}
		return
	}
	if g.Now < p.last.Now && g.status.ID == p.last.status.ID && w.over {
		return // pollLast has overtaken this request
	}
	if g.Last < p.events {
		p.events = 0 // a new process has this address: request all its events
	}
	p.ok, p.why, p.last = now, nil, g
	if g.status.Epoch > w.view.Epoch {
		w.before, w.viewSince = w.view.Peers, now
	}
	if g.status.Epoch >= w.view.Epoch {
		w.view = g.status
	}
	ahead := g.Now - now.UnixMilli()
	for _, e := range g.Events {
		if e.Number > p.events {
			p.events = e.Number
			w.log.add(e, g.status.ID, ahead)
		}
	}
	w.takePoints(p.addr, g.Points, ahead)
}

// takePoints adds chart points, converted to the local clock. It accepts them from one peer only, as long
// as that answers.
func (w *watcher) takePoints(addr string, points []event.Point, ahead int64) {
	if w.pointsFrom == "" && len(points) > 0 {
		w.pointsFrom = addr
	}
	if w.pointsFrom != addr {
		return
	}
	for _, pt := range points {
		if pt.Time <= w.newest {
			continue
		}
		w.newest = pt.Time
		pt.Time -= ahead
		if n := len(w.points); n > 0 && pt.Time <= w.points[n-1].Time {
			continue // the previous source has covered that time
		}
		w.points = append(w.points, pt)
	}
	w.points = w.points[max(0, len(w.points)-maxPoints):]
}

func (w *watcher) fetch(ctx context.Context, url string) (g glance, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return g, err
	}
	resp, err := w.client.Do(req)
	if err != nil {
		return g, shortError(ctx, err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return g, fmt.Errorf("it answers %s", resp.Status)
	}
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxAnswer)).Decode(&g); err != nil {
		return g, shortError(ctx, err)
	}
	return g, json.Unmarshal(g.Raw, &g.status)
}

var (
	errSilent = errors.New("it does not answer")
	errGone   = errors.New("no process listens at its address")
)

// shortError reduces the error of a request to a few words for the page.
func shortError(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, syscall.ECONNREFUSED):
		return errGone
	case errors.Is(err, syscall.ECONNRESET), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return errors.New("it has closed the connection")
	}
	for inner := err; inner != nil; inner = errors.Unwrap(inner) {
		err = inner
	}
	return err
}
