package ring

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// watch is the goroutine of a ring that sends heartbeats, and breaks the ring when a peer falls
// silent.
//
// Every peer sends heartbeats to the one before it, over the link that this one has dialed for the
// first lane, where the ring itself always reads. So each peer is watched by one other, whatever
// the size of the ring. On all other links nothing is sent until a reader has waited there for
// long: then the peer is asked whether it is still there.
func (r *Ring) watch() {
	tick := time.NewTicker(r.tick())
	defer tick.Stop()
	for last := time.Now(); ; {
		select {
		case <-r.done:
			return
		case <-tick.C:
		}
		r.mu.Lock()
		ends := r.endpoints // only ever appended to
		r.mu.Unlock()
		now := time.Now()
		r.measureLoad(now.Sub(last)-r.tick(), ends)
		last = now
		for _, e := range ends {
			r.checkLink(e)
		}
	}
}

// measureLoad records how late a tick is. The load of this host is read only if it may matter:
// when the tick is late, or a heartbeat.
func (r *Ring) measureLoad(late time.Duration, ends []*endpoint) {
	load := 0.0
	if late > punctual || slices.ContainsFunc(ends, func(e *endpoint) bool { return e.detector.owed > 1 }) {
		load = r.load()
	}
	r.loadDelay.measureLoad(late, load)
}

// punctual is how late a tick may be on a machine that has nothing else to do.
const punctual = 5 * time.Millisecond

func (r *Ring) tick() time.Duration { return r.silence / ticksPerSilence }

// checkLink does what a tick means for one link.
func (r *Ring) checkLink(e *endpoint) {
	does := noAction
	if !e.dialed || e.detector.beats { // on other links only the end that waits for data asks
		here, there := r.loadDelay.delay(), time.Duration(e.peerDelay.Load())
		does = e.detector.look(e.progress.Load(), int(here/r.tick()), int(there/r.tick()))
	}
	switch {
	case does == giveUp:
		r.abort(e.silenceError())
	case does == ask:
		e.sendHeartbeat(opAnswer)
	case e.beats && !e.detector.beats:
		// The other end always listens, and would have to be stopped for minutes until
		// the window is full: this does not wait, and needs no goroutine.
		if h, ok := e.heartbeat(0); ok {
			e.link.Send(h, nil)
			<-e.turn
		}
	case e.beats:
		e.sendHeartbeat(0)
	}
}

// opAnswer in the Op of a heartbeat asks for another one.
const opAnswer = 1

// sendHeartbeat sends a heartbeat, unless somebody sends already: that is as good. The
// frame may have to wait for the window, and the other links must not wait
// with it. Errors are left to whoever reads from the link.
func (e *endpoint) sendHeartbeat(op uint8) {
	if h, ok := e.heartbeat(op); ok {
		e.ring.running.Go(func() {
			e.link.Send(h, nil)
			<-e.turn
		})
	}
}

// heartbeat takes the turn if it is free, and returns what to send.
func (e *endpoint) heartbeat(op uint8) (Header, bool) {
	select {
	case e.turn <- struct{}{}:
	default:
		return Header{}, false
	}
	r := e.ring
	return Header{Kind: Alive, Epoch: r.epoch, Op: op, Count: r.pulse.say(), Offset: uint64(r.loadDelay.delay())}, true
}

// onHeartbeat handles a heartbeat.
func (e *endpoint) onHeartbeat(h Header) {
	e.hear(h.Count)
	e.peerDelay.Store(int64(min(h.Offset, uint64(time.Hour))))
	if h.Op == opAnswer {
		e.sendHeartbeat(0)
	}
}

const (
	ticksPerSilence = 4
	// longestWait is after how many ticks of waiting a peer is asked at the latest.
	longestWait = 16 * ticksPerSilence
	// mostGrace is the most that delays explain: then a peer is given up, however busy
	// its machine or ours may be.
	mostGrace = 9 * ticksPerSilence
	// delayMemory is for how many ticks a delay counts; after that half of it does.
	delayMemory = 15 * ticksPerSilence
)

// A failureDetector decides when the peer at the other end of a link has been silent for too long.
// It counts ticks of watch instead of reading a clock: a process that was itself stopped finds one
// tick on waking, not the long time that has passed, and gives up nobody.
//
//	nobody waits ──▶ nothing is owed ◀── a sign of life
//	                        │
//	  the peer sends heartbeats: at once; else it is asked, after a wait that doubles
//	                        ▼
//	          a sign of life is owed ──▶ for Silence and the grace: given up
//
// The grace is what delays explain, the most of: twice the longest that a sign of life was late on
// this link lately, its round trip, and what the load of either host makes likely.
type failureDetector struct {
	beats bool // the peer sends a heartbeat every tick; else it is asked
	far   int  // ticks that a question and its answer may take on the way

	progress uint32 // at the last tick
	still    int    // ticks waited in vain
	wait     int    // of them before the peer is asked
	asked    bool
	owed     int    // ticks for which a sign of life is due
	late     int    // the longest that one was due lately, and came
	age      int    // ticks since then
	grace    int    // ticks
	why      string // what explains the grace
}

type verdict int

const (
	noAction verdict = iota
	ask
	giveUp
)

// look handles a tick. It gets the link's progress, and how many ticks of delay the load of our
// machine and of the peer's explains.
func (s *failureDetector) look(progress uint32, here, there int) verdict {
	if s.age++; s.age >= delayMemory {
		s.late, s.age = s.late/2, 0
	}
	if waiting := progress%2 == 1; progress != s.progress || !waiting {
		s.clear(waiting)
		s.progress = progress
		return noAction
	}
	s.still++
	switch {
	case s.beats || s.asked:
		s.owed++
	case s.still < s.wait:
		return noAction
	}
	s.asked = !s.beats
	s.allowGrace(2*s.late, "earlier delays explain")
	s.allowGrace(s.far, "the length of the line explains")
	s.allowGrace(there, "the load of its machine explains")
	s.allowGrace(here, "the load of this machine explains")
	switch {
	case s.owed >= ticksPerSilence+s.grace:
		return giveUp
	case s.asked: // again: the question may have found somebody sending
		return ask
	}
	return noAction
}

// clear records that the peer has shown that it lives, or that nobody waits for it.
func (s *failureDetector) clear(waiting bool) {
	if late := s.owed - 1; waiting && late > s.late {
		s.late, s.age = late, 0
	}
	if s.asked && waiting {
		s.wait = min(2*s.wait, longestWait)
	} else {
		s.wait = ticksPerSilence
	}
	s.still, s.asked, s.owed, s.grace, s.why = 0, false, 0, 0, ""
}

func (s *failureDetector) allowGrace(ticks int, why string) {
	if ticks = min(ticks, mostGrace); ticks > s.grace {
		s.grace, s.why = ticks, why
	}
}

const (
	// fairLoad is how many tasks for each processor delay nobody.
	fairLoad = 2
	// delayPerTask is how late a heartbeat may be for each task beyond that: among 32
	// peers on 2 processors it was 27 ms, now and then.
	delayPerTask = 100 * time.Millisecond
)

// A loadDelay is how long the load of a machine may delay a peer that runs there. One
// goroutine measures it, and all may ask.
type loadDelay struct{ now atomic.Int64 }

// measureLoad records how late a tick of the watch is, and how many tasks there are for each
// processor. What was measured before fades: load comes in bursts.
func (s *loadDelay) measureLoad(late time.Duration, load float64) {
	now := max(2*late, time.Duration((load-fairLoad)*float64(delayPerTask)))
	s.now.Store(max(int64(now), s.now.Load()*3/4))
}

func (s *loadDelay) delay() time.Duration { return time.Duration(s.now.Load()) }

// patienceTick is from one look at the load to the next.
const patienceTick = time.Second / ticksPerSilence

// WithPatience returns a context that ends after a time, as context.WithTimeout does, but later
// on a busy machine: each second there has as much more as a peer's sign of life may be late
// for its load, nine seconds at most. Config.Load is such a load. stop ends it, and returns how
// much was added; it is called once.
func WithPatience(ctx context.Context, d time.Duration, load func() float64) (patient context.Context, stop func() (added time.Duration)) {
	ctx, cancel := context.WithCancelCause(ctx)
	ended := make(chan time.Duration, 1)
	go func() {
		ended <- waitUnderLoad(ctx, d, load)
		cancel(context.DeadlineExceeded)
	}()
	return ctx, func() time.Duration {
		cancel(context.Canceled)
		return <-ended
	}
}

// waitUnderLoad returns when the time is over or ctx has ended.
func waitUnderLoad(ctx context.Context, left time.Duration, load func() float64) (added time.Duration) {
	var felt loadDelay
	tick := time.NewTicker(min(patienceTick, left))
	defer tick.Stop()
	for last := time.Now(); left > 0; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return added
		}
		took := time.Since(last)
		last = last.Add(took)
		felt.measureLoad(max(took-patienceTick, 0), load())
		delay := min(felt.delay(), mostGrace*patienceTick)
		counts := time.Duration(float64(took) / (1 + delay.Seconds()))
		left -= counts
		added += took - counts
	}
	return added
}

// timerTicks is into how many ticks a runningTimer cuts its time.
const timerTicks = 5

// A runningTimer counts time only while this process runs: as the watch does,
// it counts its own ticks. A process that was stopped for long finds one of them on
// waking, and has the rest of the time to do what it was about to do.
type runningTimer struct {
	over chan struct{} // closed at the end, unless stop came first

	mu    sync.Mutex // guards what follows
	left  int        // ticks; 0: over or stopped
	tick  time.Duration
	timer *time.Timer
	then  func()
}

// startTimer starts a runningTimer. At its end then is called, if there is one, in a goroutine
// of its own.
func startTimer(d time.Duration, then func()) *runningTimer {
	s := &runningTimer{over: make(chan struct{}), left: timerTicks, tick: d / timerTicks, then: then}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer = time.AfterFunc(s.tick, s.pass)
	return s
}

// pass counts a tick.
func (s *runningTimer) pass() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.left == 0 {
		return
	}
	if s.left--; s.left > 0 {
		s.timer.Reset(s.tick)
		return
	}
	close(s.over)
	if s.then != nil {
		go s.then()
	}
}

// stop ends the timer before its time.
func (s *runningTimer) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer.Stop()
	s.left = 0
}

// A Pulse is what heartbeats carry: a word of 64 bits about what a peer does, which its neighbours
// remember. When it falls silent, its last word is in the error. Words only grow: of those that
// came over several links the largest is the newest.
type Pulse struct {
	Say  func() uint64       // the word of this peer; 0: nothing. It must not wait.
	Read func(uint64) string // how the word of another reads: "computing, step 17"
}

func (p Pulse) say() uint64 {
	if p.Say == nil {
		return 0
	}
	return p.Say()
}

// hear notes the word of a heartbeat.
func (e *endpoint) hear(word uint64) {
	if word > e.heard.Load() {
		e.heard.Store(word)
	}
}

// silenceError says that the peer has not been heard for Silence, and for as long as delays
// explain.
func (e *endpoint) silenceError() *AbortError {
	r := e.ring
	text := fmt.Sprintf("lane %d: %s has been silent for %v", e.lane, e.peer, r.silence+time.Duration(e.detector.grace)*r.tick())
	if e.detector.grace > 0 {
		text += fmt.Sprintf(", %v and what %s", r.silence, e.detector.why)
	}
	if word := r.Heard()[e.peer]; word != 0 && r.pulse.Read != nil {
		text += "; last heard " + r.pulse.Read(word)
	}
	return &AbortError{Peer: r.peers[r.rank], About: e.peer, Text: text}
}

// Heard returns the last word of every peer to which this one has a link, if it
// has said one; see Pulse.
func (r *Ring) Heard() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := make(map[string]uint64)
	for _, e := range r.endpoints {
		if word := e.heard.Load(); word > all[e.peer] {
			all[e.peer] = word
		}
	}
	return all
}
