package elastic

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/shares"
	"go.uber.org/zap"
)

// This feature (see features.go) leaves a late peer out of a step. It is for a straggler: a peer that stalls
// again and again, because of its disk, its garbage collector or its host. A stragglerWatch finds that peer from
// the measurements of speeds.go, and installs a skipper, which decides step by step whether to wait for it.
//
// The others wait for the straggler again after maxOut, when the view is to change, and at the end of the run.

// A stragglerWatch holds the hooks of the feature, and its state during one generation.
type stragglerWatch struct {
	noHooks
	m *member

	gen         *generation // to which the fields below belong
	detector    shares.Detector
	arrivals    map[int]*arrival           // by the rank of the late peer
	subgroups   map[int][2]*allreduce.Comm // skipper.others and skipper.pair, likewise
	skipped     bool                       // a peer was skipped since the last reports
	catchUpTime time.Duration              // what it takes to bring a skipped peer back
}

func (s *stragglerWatch) attach(m *member) feature { s.m = m; return s }

// forGeneration resets the fields when the generation has changed.
func (s *stragglerWatch) forGeneration(gen *generation) *stragglerWatch {
	if s.gen != gen {
		*s = stragglerWatch{m: s.m, gen: gen, arrivals: map[int]*arrival{}, subgroups: map[int][2]*allreduce.Comm{}}
	}
	return s
}

// readReports begins or ends skipping, by how much time each peer has lost. All peers decide alike.
func (s *stragglerWatch) readReports(ctx context.Context, gen *generation, words []uint64) ([]uint64, error) {
	speeds := s.m.speeds.last
	if speeds == nil || s.m.sampler.Parts.Idle != nil || !s.m.canSkip(gen) {
		return words, nil
	}
	lost := make([]int, len(speeds))
	for r, speed := range speeds {
		lost[r] = speed.Lost
	}
	s.forGeneration(gen)
	late := s.detector.Update(lost, s.skipped)
	s.skipped = false
	r, skipping := gen.participants.(*skipper)
	if skipping && r.late != late {
		gen.participants, skipping = everybody{gen.comm}, false
	}
	if late < 0 || skipping {
		return words, nil
	}
	return words, s.startSkipping(ctx, gen, late)
}

// A skipper implements participants while one peer is suspected. Before each all-reduce the leader, the
// lowest of the other ranks, waits briefly for the late peer and broadcasts whether it is in the step. If it
// is skipped, its samples go to a later step, as those of a dead peer do, and it receives the state when it
// is back.
//
//	late peer                 leader                      the others
//	  "here, at step 7" ───▶  waits for it briefly
//	                          included or skipped ──────▶ reduce with it or without
//	  ◀──────── verdict ───── once it has arrived
//	  ◀──────── state ─────── after a step without it
type skipper struct {
	*stragglerWatch

	late, leader int             // ranks
	others       *allreduce.Comm // all but the late peer; nil on that peer
	pair         *allreduce.Comm // the leader and the late one, in this order; nil elsewhere
	verdict      verdict         // of the last step
	outSince     time.Time       // since when the late peer is skipped, else zero
	arrival      *arrival        // on the leader only, as are the fields below
	timeout      shares.Timeout  // how long to wait for the late peer
	worked       time.Duration   // the leader's compute time in the first step that the late peer missed
	large        bool            // the state is too large to copy while steps continue
	stateCopy    *allreduce.Work // the last such copy; nil: none yet
	slow         bool            // that copy took longer than a step
	sharedAt     time.Time       // when all peers last shared their state
}

// A verdict says whether the late peer is in a step.
type verdict uint64

const (
	included         verdict = iota
	skipped                  // it has not arrived
	skippedThenShare         // it has arrived too late; after this step all peers share their state
	skippedThenCopy          // likewise, but only the leader sends its state, and no other peer waits
)

// An arrival is the leader's pending receive of the late peer's next message: how many steps it has
// committed, and how many ns it has worked on the next one. Receives match in order, so there is only one for
// each peer.
type arrival struct {
	word []uint64
	work *allreduce.Work
}

const (
	maxOut       = 30 * time.Second // after skipping a peer this long, the others wait for it
	maxUnshared  = time.Second      // then a catch-up is a share, by which the peers learn each other's speed
	maxCopyBytes = 16 << 20         // see skipper.large
	maxSubgroups = 16               // in a generation; each has links of its own
)

// startSkipping opens the communicators for skipping the rank late, and installs a skipper for it.
func (s *stragglerWatch) startSkipping(ctx context.Context, gen *generation, late int) error {
	r := &skipper{stragglerWatch: s.forGeneration(gen), late: late, sharedAt: time.Now()}
	var others []int
	for rank := range gen.view.Peers {
		if rank != late {
			others = append(others, rank)
		}
	}
	r.leader = others[0]
	rest, made := s.subgroups[late]
	if !made && len(s.subgroups) == maxSubgroups {
		return nil
	}
	if !made {
		for i, ranks := range [][]int{others, {r.leader, late}} {
			c, made, err := s.m.subgroups.open(ctx, gen, ranks)
			if !made {
				return err
			}
			rest[i] = c
		}
		s.subgroups[late] = rest
	}
	r.others, r.pair = rest[0], rest[1]
	if gen.rank == r.leader {
		r.arrival = r.listen()
		var n byteCounter
		if err := s.m.replica.save(&n); err != nil {
			return err
		}
		r.large = n > maxCopyBytes
	}
	gen.participants = r
	gen.log("steps go on without a peer when it is late", zap.String("late", gen.view.Peers[late].ID), zap.Uint64("steps", s.m.sampler.Steps))
	return nil
}

// listen returns the pending receive from the late peer, and starts one if necessary. It outlives the skipper.
func (r *skipper) listen() *arrival {
	a := r.arrivals[r.late]
	if a == nil {
		a = &arrival{word: make([]uint64, 2)}
		a.work = r.pair.StartRecv(allreduce.Of(a.word), 1)
		r.arrivals[r.late] = a
	}
	return a
}

// decide gives every peer the leader's verdict on this step. If wait is set, the leader waits without a timeout.
func (r *skipper) decide(ctx context.Context, wait bool) (verdict, error) {
	word := make([]uint64, 1)
	var err error
	switch {
	case r.gen.rank == r.late:
		answer := r.pair.StartRecv(allreduce.Of(word), 0) // posted first, so that the leader's Send does not block
		if err = r.pair.Send(ctx, allreduce.Of([]uint64{r.m.sampler.Steps, uint64(r.m.sampler.Next.Spent())}), 0); err == nil {
			err = answer.Wait(ctx)
		}
	case r.gen.rank == r.leader:
		if word[0], err = r.leaderDecides(ctx, wait); err != nil {
			return included, err
		}
		fallthrough
	default:
		err = r.others.Broadcast(ctx, allreduce.Of(word), 0)
	}
	r.verdict = verdict(word[0])
	r.skipped = r.skipped || r.verdict != included
	return r.verdict, err
}

// leaderDecides waits for the late peer until the timeout, and returns the verdict.
func (r *skipper) leaderDecides(ctx context.Context, wait bool) (uint64, error) {
	worked := r.m.sampler.Next.Spent()
	if came, err := r.awaitLate(ctx, wait); err != nil {
		return 0, err
	} else if !came {
		if r.outSince.IsZero() {
			r.outSince, r.worked = time.Now(), worked
		}
		if r.stateCopy != nil && !done(r.stateCopy) {
			r.slow = true
		}
		return uint64(skipped), nil
	}
	if !r.outSince.IsZero() {
		worked = r.worked
	}
	v, step, its := included, r.arrival.word[0], time.Duration(r.arrival.word[1])
	if its > 0 && worked > 0 {
		r.timeout.Record(max(its-worked, 0))
	}
	delete(r.arrivals, r.late)
	r.arrival, r.outSince = r.listen(), time.Time{}
	switch step {
	case noMoreSteps:
		return 0, r.gen.abort("the loop of the late peer has ended")
	case r.m.sampler.Steps:
	default:
		v = r.howToCatchUp(wait)
	}
	return uint64(v), r.pair.Send(ctx, allreduce.Of([]uint64{uint64(v)}), 1)
}

// howToCatchUp chooses how a skipped peer gets the state. A copy from the leader is cheapest; a share is
// needed if the state is large, the last copy was slow, or the speeds are due.
func (r *skipper) howToCatchUp(wait bool) verdict {
	if wait || r.large || r.slow || r.mustWait() || time.Since(r.sharedAt) > maxUnshared {
		r.sharedAt, r.slow = time.Now(), false
		return skippedThenShare
	}
	return skippedThenCopy
}

// noMoreSteps is the step count that a late peer sends when its loop has ended.
const noMoreSteps = ^uint64(0)

// awaitLate reports whether the late peer arrives in time. While it is being skipped the leader does not
// wait.
func (r *skipper) awaitLate(ctx context.Context, wait bool) (bool, error) {
	if done(r.arrival.work) { // it may have arrived while it was being skipped
		return true, r.arrival.work.Wait(ctx)
	}
	from, timeout := time.Now(), time.Duration(0)
	if r.outSince.IsZero() {
		r.catchUpTime -= r.catchUpTime / 16 // decays: the measurement may have been unlucky
		timeout = r.timeout.Wait(len(r.gen.view.Peers), r.m.sampler.Next.Spent(), r.catchUpTime)
	}
	for {
		if wait || r.mustWait() {
			timeout = 1<<63 - 1
		}
		r.m.mu.Lock()
		gone, changed := r.m.nextReady > 0 && r.m.newest.Rank(r.gen.view.Peers[r.late].ID) < 0, r.m.changed
		r.m.mu.Unlock()
		if gone && !r.outSince.IsZero() { // else it is in this step, after which the view changes
			return false, r.gen.abort("the late peer has left")
		}
		select {
		case <-r.arrival.work.Done():
			return true, r.arrival.work.Wait(ctx)
		case <-changed:
		case <-time.After(timeout - time.Since(from)):
			return false, nil
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}

// mustWait reports whether the others have to wait for the late peer.
func (r *skipper) mustWait() bool {
	next := r.m.sampler.Next
	return len(next.All) == len(next.Parts[r.late]) || // no other peer has samples
		r.m.newReport(r.gen).urgent() || !r.outSince.IsZero() && time.Since(r.outSince) > maxOut
}

func (r *skipper) complete() bool { return false }

// stepComm returns the communicator of the peers that are in this step. It returns nil on a skipped peer,
// which receives the state or shares it first.
func (r *skipper) stepComm(ctx context.Context) (*allreduce.Comm, error) {
	v, err := r.decide(ctx, false)
	switch {
	case err != nil:
		return nil, err
	case v == included:
		return r.gen.comm, nil
	case r.gen.rank == r.late:
		r.m.monitor.Wasted(r.m.sampler.Next.Weights.Mine)
		if v == skippedThenCopy {
			return nil, r.receive(ctx)
		}
		r.gen.stateSynced = false
		return nil, nil
	}
	r.m.sampler.Without(r.late, r.gen.rank)
	return r.others, nil
}

// stepDone brings a skipped peer back if it has arrived. Reports follow only steps that it was in.
func (r *skipper) stepDone(ctx context.Context) (all bool, err error) {
	if r.verdict == included {
		return true, nil
	}
	for r.verdict == skipped && r.m.sampler.Done() { // after the last step, wait for the late peer
		if _, err := r.decide(ctx, true); err != nil {
			if retryable(ctx, err) {
				return false, nil
			}
			return false, err
		}
	}
	switch r.verdict {
	case skippedThenShare:
		r.gen.stateSynced = false
	case skippedThenCopy:
		if r.gen.rank == r.leader {
			if err := r.send(); err != nil {
				return false, err
			}
		}
		r.rejoined()
	}
	return false, nil
}

// loopEnded breaks the ring if the other loops go on, so that they learn of it in the next generation.
func (r *skipper) loopEnded(ctx context.Context) error {
	if r.gen.participants = (everybody{r.gen.comm}); r.m.sampler.Done() {
		return nil
	}
	if r.gen.rank == r.late {
		_ = r.pair.Send(ctx, allreduce.Of([]uint64{noMoreSteps, 0}), 0) // fails only if the ring has broken, which has the same effect
	}
	return r.gen.abort("the loop of this peer has ended")
}

// syncDone records how many steps this peer has missed, and how long it took to catch up.
func (r *skipper) syncDone(missed uint64, took time.Duration) {
	r.m.monitor.Missed(missed)
	r.catchUpTime = (r.catchUpTime + took) / 2
}

// A byteCounter counts what is written.
type byteCounter int

func (n *byteCounter) Write(b []byte) (int, error) {
	*n += byteCounter(len(b))
	return len(b), nil
}

// send starts to copy the leader's state to the late peer.
func (r *skipper) send() error {
	if err := r.m.reportChange(); err != nil {
		return err
	}
	var b bytes.Buffer
	if err := r.m.replica.save(&b); err != nil {
		return err
	}
	r.pair.StartSend(allreduce.Of([]uint64{uint64(b.Len())}), 1)
	r.stateCopy = r.pair.StartSend(allreduce.Of(b.Bytes()), 1)
	return nil
}

// receive loads the state that the leader sends.
func (r *skipper) receive(ctx context.Context) error {
	n := make([]uint64, 1)
	if err := r.pair.Recv(ctx, allreduce.Of(n), 0); err != nil {
		return err
	}
	if n[0] > 2*maxCopyBytes { // it was below maxCopyBytes when skipping began
		return r.gen.abort(fmt.Sprintf("the state for a late peer is too large: %d bytes", n[0]))
	}
	b := make([]byte, n[0])
	if err := r.pair.Recv(ctx, allreduce.Of(b), 0); err != nil {
		return err
	}
	sm := &r.m.sampler
	was := sm.Steps
	if err := r.m.replica.load(bytes.NewReader(b)); err != nil {
		return err
	}
	sm.Next = sampler.Step{}
	r.m.monitor.SetSteps(sm.Steps)
	r.m.monitor.Missed(sm.Steps - was)
	r.rejoined()
	return r.m.hashState()
}

// rejoined is called on all peers when the late peer is to be in the next step again.
func (r *skipper) rejoined() {
	r.m.sampler.IncludeAll()
	for _, f := range r.m.features {
		f.afterCatchUp(r.gen)
	}
}
