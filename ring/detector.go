package ring

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Failure detection: every ring runs one goroutine, watch, that sends heartbeats and breaks the ring
// when a peer has been silent for too long. The timeout grows with the load of either host.
//
// Each peer sends heartbeats to its predecessor, over the link that the predecessor dialed for the first
// lane and always reads. So each peer is watched by one other, whatever the size of the ring. Other
// links carry heartbeats on request: a peer that has waited there for long pings the other end.
//
// A killed process is noticed at once, because its kernel closes its sockets. On idle hosts, a stopped process, a
// host without power or a cut cable is noticed within Config.Silence and one tick. If only a link without regular
// heartbeats is cut, that takes twice Silence, and longer if the reader has already waited for long. Under load the
// timeout grows to at most ten times Silence.
//
// On a slow line heartbeats wait behind data, in buffers and routers where they cannot overtake. So every byte that
// arrives on a link is a sign of life there, data from the same peer on another link postpones the verdict, and the
// timeout grows with the queues that either peer measures on its links.

// watch checks all links once per tick, until the ring ends.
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

		r.gaugeLines(ends)
		senders := dataSenders(ends)
		for _, e := range ends {
			r.checkLink(e, senders[e.peer])
		}
	}
}

// gaugeLines counts bytes that have arrived on a link as a sign of life, and records the longest queue. All links may
// share the line of this host, so a queue that one of them measures may delay the others.
func (r *Ring) gaugeLines(ends []*endpoint) {
	var longest time.Duration
	if r.parent != nil {
		longest = time.Duration(r.parent.queueing.Load())
	}

	for _, e := range ends {
		link, ok := e.link.(Gauged)
		if !ok {
			continue
		}
		gauge := link.Gauge()
		longest = max(longest, gauge.Queueing)
		if gauge.Arrivals != e.arrivals {
			e.arrivals = gauge.Arrivals
			e.progress.Add(2)
		}
	}
	r.queueing.Store(int64(longest))
}

// noteBody records the length of the body that the reader turns to, or 0 if it looks for the next frame.
func (e *endpoint) noteBody(length uint32) {
	if e.unread.Load() != int32(length) { // a load is cheaper than a store
		e.unread.Store(int32(length))
	}
}

// noteData records that n bytes of a Data frame were read.
func (e *endpoint) noteData(n int) {
	if n == 0 {
		return
	}
	e.unread.Add(int32(-n))
	if !e.gotData.Load() {
		e.gotData.Store(true)
	}
}

// dataSenders returns the peers from which data was read since the last call.
func dataSenders(ends []*endpoint) map[string]bool {
	senders := make(map[string]bool)
	for _, e := range ends {
		if e.gotData.Swap(false) {
			senders[e.peer] = true
		}
	}
	return senders
}

// measureLoad records how late a tick is. It reads the load of this host only if the tick or a
// heartbeat is late.
func (r *Ring) measureLoad(late time.Duration, ends []*endpoint) {
	load := 0.0
	if late > punctual || slices.ContainsFunc(ends, func(e *endpoint) bool { return e.detector.overdue > 1 }) {
		load = r.load()
	}
	r.loadDelay.measureLoad(late, load)
}

// punctual is how late a tick may be on an idle machine.
const punctual = 5 * time.Millisecond

func (r *Ring) tick() time.Duration { return r.silence / ticksPerSilence }

// checkLink handles a tick for one link: it sends a heartbeat or a ping, or breaks the ring. sending is set if
// data from the peer has arrived on any link.
func (r *Ring) checkLink(e *endpoint, sending bool) {
	does := noAction
	if !e.dialed || e.detector.beats { // on other links only the end that waits for data pings
		here, there := r.loadDelay.delay(), time.Duration(e.peerDelay.Load())
		queueing := time.Duration(max(r.queueing.Load(), e.peerQueueing.Load()))
		e.detector.allowForLine(int(queueFactor*queueing/r.tick()), sending)
		does = e.detector.onTick(e.progress.Load(), int(here/r.tick()), int(there/r.tick()))
	}
	switch {
	case does == giveUp:
		r.abort(e.silenceError())
	case does == ask && e.unread.Load() == 0:
		// In the middle of a frame only its rest is a sign of life. An answer would arrive behind that rest, or else hide
		// that it is lost: removed on the way, or stuck on another connection of the link.
		e.sendHeartbeat(opAnswer)
	case e.beats && !e.detector.beats:
		// The other end always reads, and would have to be stopped for minutes to fill
		// the window. So Send does not block, and needs no goroutine.
		if h, ok := e.heartbeat(0); ok {
			e.link.Send(h, nil)
			<-e.sendLock
		}
	case e.beats:
		e.sendHeartbeat(0)
	}
}

// opAnswer in the Op of a heartbeat makes it a ping: the receiver answers with a heartbeat.
const opAnswer = 1

// sendHeartbeat sends a heartbeat, unless another frame is being sent, which is a sign of life too.
// It sends in a goroutine, so that a full window does not delay the other links. The reader of
// the link reports errors.
func (e *endpoint) sendHeartbeat(op uint8) {
	if h, ok := e.heartbeat(op); ok {
		e.ring.running.Go(func() {
			e.link.Send(h, nil)
			<-e.sendLock
		})
	}
}

// heartbeat takes the send lock if it is free, and returns the frame to send. The caller unlocks.
func (e *endpoint) heartbeat(op uint8) (Header, bool) {
	select {
	case e.sendLock <- struct{}{}:
	default:
		return Header{}, false
	}
	r := e.ring
	return Header{
		Kind: Alive, Epoch: r.epoch, Op: op,
		Count:  r.pulse.say(),
		Offset: uint64(r.loadDelay.delay()),
		Root:   uint32(time.Duration(r.queueing.Load()).Milliseconds()),
	}, true
}

// onHeartbeat records the pulse, the load delay and the queueing of the peer, and answers a ping.
func (e *endpoint) onHeartbeat(h Header) {
	if h.Op == OpArriving { // it comes from the link, and has none of these
		return
	}

	e.recordPulse(h.Count)
	e.peerDelay.Store(int64(min(h.Offset, uint64(time.Hour))))
	e.peerQueueing.Store(int64(time.Duration(h.Root) * time.Millisecond))
	if h.Op == opAnswer {
		e.sendHeartbeat(0)
	}
}

const (
	ticksPerSilence = 4
	// longestWait is the most ticks that a reader waits before it pings the peer.
	longestWait = 16 * ticksPerSilence
	// mostGrace is the most ticks that are added to the timeout, however busy the hosts are.
	mostGrace = 9 * ticksPerSilence
	// delayMemory is the half-life, in ticks, of a recorded delay.
	delayMemory = 15 * ticksPerSilence
	// queueFactor is how many times a heartbeat may have to pass a queue: a full one drops it, the loss
	// is noticed after another round trip, and then it is sent again.
	queueFactor = 3
)

// A failureDetector decides when the peer at the other end of a link has been silent for too long.
// It counts ticks of watch instead of reading a clock: a process that was itself suspended sees one
// tick when it resumes, not the long time that has passed, and so does not blame its peers.
//
// While a goroutine waits on the link, a sign of life is due: at once if the peer sends heartbeats,
// otherwise after a ping, which is sent after a wait that doubles with each answered ping. The peer
// is given up when the sign of life is overdue by Config.Silence plus a grace period.
//
// The grace period is the largest of: twice the longest recent delay of a sign of life on this
// link, twice its round trip, the delay that the load of either host or a queue on its line makes
// likely, and the time for which the peer's data has kept arriving on other links.
type failureDetector struct {
	beats    bool // the peer sends a heartbeat every tick; otherwise it is pinged
	rttTicks int  // ticks allowed for a ping and its answer to travel

	progress uint32 // endpoint.progress at the last tick
	idle     int    // ticks waited without progress
	wait     int    // ticks without progress before the peer is pinged
	asked    bool   // a ping is unanswered
	overdue  int    // ticks for which a sign of life has been due
	late     int    // the longest recent delay, in ticks, of a sign of life that did arrive
	age      int    // ticks since late was set
	grace    int    // ticks
	why      string // the reason for the grace period, for the error message
}

type verdict int

const (
	noAction verdict = iota
	ask
	giveUp
)

// allowForLine extends the grace period before a tick. It gets the ticks of delay that queues explain, and whether data
// from the peer has arrived since the last tick.
func (s *failureDetector) allowForLine(queueTicks int, sending bool) {
	s.allowGrace(queueTicks, "the queue on a slow network link")
	if sending && (s.beats || s.asked) {
		s.allowGrace(s.overdue+1, "its data on another link")
	}
}

// onTick advances the detector by one tick. It gets the link's progress counter, and the ticks of
// delay that the load of this host and of the peer's explains.
func (s *failureDetector) onTick(progress uint32, here, there int) verdict {
	if s.age++; s.age >= delayMemory {
		s.late, s.age = s.late/2, 0
	}
	if waiting := progress%2 == 1; progress != s.progress || !waiting {
		s.clear(waiting)
		s.progress = progress
		return noAction
	}
	s.idle++
	switch {
	case s.beats || s.asked:
		s.overdue++
	case s.idle < s.wait:
		return noAction
	}
	s.asked = !s.beats
	s.allowGrace(2*s.late, "earlier delays")
	s.allowGrace(s.rttTicks, "the round-trip time")
	s.allowGrace(there, "the load of its machine")
	s.allowGrace(here, "the load of this machine")
	switch {
	case s.overdue >= ticksPerSilence+s.grace:
		return giveUp
	case s.asked: // ping again: the last one may have been skipped because the link was busy
		return ask
	}
	return noAction
}

// clear resets the detector after a sign of life, or when no goroutine waits for the peer.
func (s *failureDetector) clear(waiting bool) {
	if late := s.overdue - 1; waiting && late > s.late {
		s.late, s.age = late, 0
	}
	if s.asked && waiting {
		s.wait = min(2*s.wait, longestWait)
	} else {
		s.wait = ticksPerSilence
	}
	s.idle, s.asked, s.overdue, s.grace, s.why = 0, false, 0, 0, ""
}

func (s *failureDetector) allowGrace(ticks int, why string) {
	if ticks = min(ticks, mostGrace); ticks > s.grace {
		s.grace, s.why = ticks, why
	}
}

const (
	// fairLoad is the number of runnable tasks per processor that causes no delay.
	fairLoad = 2
	// delayPerTask is how late a heartbeat may be for each task beyond that: among 32
	// peers on 2 processors it was 27 ms, now and then.
	delayPerTask = 100 * time.Millisecond
)

// A loadDelay estimates how long the load of a machine may delay a peer that runs there. One
// goroutine updates it, and any may read it.
type loadDelay struct{ now atomic.Int64 }

// measureLoad updates the estimate from the lateness of a tick and the runnable tasks per
// processor. The previous estimate decays slowly, because load comes in bursts.
func (s *loadDelay) measureLoad(late time.Duration, load float64) {
	now := max(2*late, time.Duration((load-fairLoad)*float64(delayPerTask)))
	s.now.Store(max(int64(now), s.now.Load()*3/4))
}

func (s *loadDelay) delay() time.Duration { return time.Duration(s.now.Load()) }

// patienceTick is the interval at which WithPatience samples the load.
const patienceTick = time.Second / ticksPerSilence

// WithPatience is like context.WithTimeout, but extends the timeout on a busy machine: each second
// is stretched by the delay that the load explains, at most by nine seconds. load is a function
// like Config.Load. stop cancels the context and returns the time that was added; call it once.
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

// waitUnderLoad returns when the stretched time has elapsed or ctx has ended.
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

// timerTicks is the number of ticks into which a runningTimer divides its duration.
const timerTicks = 5

// A runningTimer is a timer that advances only while this process runs: like watch, it counts
// ticks. A process that was suspended for long sees one tick when it resumes, and still has the
// rest of the time.
type runningTimer struct {
	over chan struct{} // closed on expiry, unless stop came first

	mu    sync.Mutex // guards what follows
	left  int        // ticks; 0: expired or stopped
	tick  time.Duration
	timer *time.Timer
	then  func()
}

// startTimer starts a runningTimer. On expiry it calls then, if not nil, in a new goroutine.
func startTimer(d time.Duration, then func()) *runningTimer {
	s := &runningTimer{over: make(chan struct{}), left: timerTicks, tick: d / timerTicks, then: then}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer = time.AfterFunc(s.tick, s.onTick)
	return s
}

// onTick counts a tick, and fires the timer after the last one.
func (s *runningTimer) onTick() {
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

func (s *runningTimer) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timer.Stop()
	s.left = 0
}

// A Pulse defines the status that heartbeats carry: a 64-bit word that describes what a peer is doing.
// When a peer falls silent, the error includes its last status. The word must only grow, so that
// of those that arrive over several links the largest is the newest.
type Pulse struct {
	Say  func() uint64       // returns this peer's status, or 0 for none; it must not block
	Read func(uint64) string // formats another peer's status: "computing, step 17"
}

func (p Pulse) say() uint64 {
	if p.Say == nil {
		return 0
	}
	return p.Say()
}

// recordPulse keeps the newest status that the peer has sent.
func (e *endpoint) recordPulse(word uint64) {
	if word > e.lastPulse.Load() {
		e.lastPulse.Store(word)
	}
}

// LastHeardSeparator precedes the last known status of a silent peer in the text of an [AbortError]. Launchers
// look for it in that text.
const LastHeardSeparator = "; last heard "

// silenceError returns the error for a peer that has been silent for Silence plus the grace period.
func (e *endpoint) silenceError() *AbortError {
	r := e.ring
	text := fmt.Sprintf("lane %d: %s has been silent for %v", e.lane, e.peer, r.silence+time.Duration(e.detector.grace)*r.tick())
	if e.detector.grace > 0 {
		text += fmt.Sprintf(", which is the timeout of %v plus an allowance for %s", r.silence, e.detector.why)
	}
	if word := r.Heard()[e.peer]; word != 0 && r.pulse.Read != nil {
		text += LastHeardSeparator + r.pulse.Read(word)
	}
	return &AbortError{Peer: r.peers[r.rank], About: e.peer, Text: text}
}

// Heard returns the last status of every directly linked peer that has sent one; see Pulse.
func (r *Ring) Heard() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := make(map[string]uint64)
	for _, e := range r.endpoints {
		if word := e.lastPulse.Load(); word > all[e.peer] {
			all[e.peer] = word
		}
	}
	return all
}
