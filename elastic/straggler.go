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

// stragglers are peers that are late again and again for a moment: their disk, their collector or their
// host keeps them. Then the others go on without the one that is.
type stragglers struct {
	noHooks
	m *member

	gen         *generation                // of which is what follows
	detector    shares.Detector            // of a peer that is late again and again
	arrivals    map[int]*arrival           // by the rank that they come from
	subgroups   map[int][2]*allreduce.Comm // see straggler.rest and pair, by the rank of the late peer
	skipped     bool                       // a step went on without somebody since that was asked last
	catchUpTime time.Duration              // to have one back
}

func (s *stragglers) attach(m *member) feature { s.m = m; return s }

// forGeneration forgets what was of another generation.
func (s *stragglers) forGeneration(gen *generation) *stragglers {
	if s.gen != gen {
		*s = stragglers{m: s.m, gen: gen, arrivals: map[int]*arrival{}, subgroups: map[int][2]*allreduce.Comm{}}
	}
	return s
}

// readReports takes up how much time each peer has lost by being late. All do that after the same step.
func (s *stragglers) readReports(ctx context.Context, gen *generation, words []uint64) ([]uint64, error) {
	speeds := s.m.speeds.last
	if speeds == nil || s.m.sampler.Parts.Idle != nil || !s.m.canSkip(gen) {
		return words, nil
	}
	lost := make([]int, len(speeds))
	for r, speed := range speeds {
		lost[r] = speed.Lost
	}
	s.forGeneration(gen)
	whom := s.detector.Update(lost, s.skipped)
	s.skipped = false
	r, late := gen.participants.(*straggler)
	if late && r.late != whom {
		gen.participants, late = everybody{gen.comm}, false
	}
	if whom < 0 || late {
		return words, nil
	}
	return words, s.goOnWithout(ctx, gen, whom)
}

// A straggler is a peer without which the others make steps when it is late. Before each step is
// reduced, the first of the others, their leader, waits for it for a little, and says to all who is in the
// step. What the late one had in hand is dealt again, as that of a dead peer, and when it is back it gets the
// state of the others.
//
//	late peer                 leader                   the others
//	  "here, at step 7" ───▶  waits for it, a little
//	                          in, out, … ────────────▶ reduce with it or without
//	  ◀──────── in, … ─────── if it has come
//	  ◀──────── state ─────── after a step without it, when the next one has begun
type straggler struct {
	*stragglers

	late, leader int             // ranks
	others       *allreduce.Comm // all but the late one; nil there
	pair         *allreduce.Comm // the leader and the late one, in this order; nil elsewhere
	verdict      verdict         // of the last step
	outSince     time.Time       // the late one is out; zero: it is not
	arrival      *arrival        // of the leader, as what follows
	timeout      shares.Timeout  // with the late one
	worked       time.Duration   // on the step that the late one was not in first
	large        bool            // the state is, for the leader to send it beside a step
	stateCopy    *allreduce.Work // carries it to the late one; nil: none has
	slow         bool            // that has taken longer than a step
	sharedAt     time.Time       // when all have last made their states equal
}

// A verdict says whether the late peer is in a step.
type verdict uint64

const (
	included         verdict = iota
	skipped                  // the others do it without
	skippedThenShare         // likewise, and then all make their states equal
	skippedThenCopy          // likewise, and then it gets the state, for which the others need not wait
)

// An arrival is what the late peer says next to the leader: how many steps it has committed, and how many ns
// it has worked on the next one. The answer is the verdict. Messages go to who has waited longest: so
// there is one arrival from each peer at a time.
type arrival struct {
	word []uint64
	work *allreduce.Work
}

const (
	maxOut       = 30 * time.Second // others wait for one that is out for longer
	maxUnshared  = time.Second      // until all make their states equal, and hear how fast each is
	maxCopyBytes = 16 << 20         // of a state that is not large
	maxSubgroups = 16               // of a generation, each of which has links of its own
)

// goOnWithout lets the others make steps without a peer from now on, whenever it is late.
func (s *stragglers) goOnWithout(ctx context.Context, gen *generation, whom int) error {
	r := &straggler{stragglers: s.forGeneration(gen), late: whom, sharedAt: time.Now()}
	var others []int
	for rank := range gen.view.Peers {
		if rank != whom {
			others = append(others, rank)
		}
	}
	r.leader = others[0]
	rest, made := s.subgroups[whom]
	if !made && len(s.subgroups) == maxSubgroups {
		return nil
	}
	if !made {
		for i, ranks := range [][]int{others, {r.leader, whom}} {
			c, made, err := s.m.subgroup(ctx, gen, ranks)
			if !made {
				return err
			}
			rest[i] = c
		}
		s.subgroups[whom] = rest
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
	gen.log("steps go on without a peer when it is late", zap.String("late", gen.view.Peers[whom].ID), zap.Uint64("steps", s.m.sampler.Steps))
	return nil
}

// listen returns the arrival of the late peer, which outlives the straggler.
func (r *straggler) listen() *arrival {
	a := r.arrivals[r.late]
	if a == nil {
		a = &arrival{word: make([]uint64, 2)}
		a.work = r.pair.StartRecv(allreduce.Of(a.word), 1)
		r.arrivals[r.late] = a
	}
	return a
}

// decide says whether the late peer is in the step that is to be reduced. wait: nobody goes on
// without it.
func (r *straggler) decide(ctx context.Context, wait bool) (verdict, error) {
	word := make([]uint64, 1)
	var err error
	switch {
	case r.gen.rank == r.late:
		answer := r.pair.StartRecv(allreduce.Of(word), 0) // first: the leader must not wait for this peer to ask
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

// leaderDecides waits for the late peer as long as that is worth it.
func (r *straggler) leaderDecides(ctx context.Context, wait bool) (uint64, error) {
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
	said, step, its := included, r.arrival.word[0], time.Duration(r.arrival.word[1])
	if its > 0 && worked > 0 {
		r.timeout.Record(max(its-worked, 0))
	}
	delete(r.arrivals, r.late)
	r.arrival, r.outSince = r.listen(), time.Time{}
	switch step {
	case noMoreSteps:
		return 0, r.gen.giveUp("the loop of the late peer has ended")
	case r.m.sampler.Steps:
	default:
		said = r.howToCatchUp(wait)
	}
	return uint64(said), r.pair.Send(ctx, allreduce.Of([]uint64{uint64(said)}), 1)
}

// howToCatchUp says how the late peer gets the state of the others: from the leader while they go on, but for
// a large one, or if it is time that all tell each other how fast they are, or if it came too late last
// time.
func (r *straggler) howToCatchUp(wait bool) verdict {
	if wait || r.large || r.slow || r.mustWait() || time.Since(r.sharedAt) > maxUnshared {
		r.sharedAt, r.slow = time.Now(), false
		return skippedThenShare
	}
	return skippedThenCopy
}

// noMoreSteps is what a late peer says that takes no more steps.
const noMoreSteps = ^uint64(0)

// awaitLate returns whether the late peer has come in time: nobody waits while it is out.
func (r *straggler) awaitLate(ctx context.Context, wait bool) (bool, error) {
	if done(r.arrival.work) { // it may have come while nobody waits for it
		return true, r.arrival.work.Wait(ctx)
	}
	from, patience := time.Now(), time.Duration(0)
	if r.outSince.IsZero() {
		r.catchUpTime -= r.catchUpTime / 16 // it may have been a bad moment
		patience = r.timeout.Wait(len(r.gen.view.Peers), r.m.sampler.Next.Spent(), r.catchUpTime)
	}
	for {
		if wait || r.mustWait() {
			patience = 1<<63 - 1
		}
		r.m.mu.Lock()
		gone, changed := r.m.nextReady > 0 && r.m.newest.Rank(r.gen.view.Peers[r.late].ID) < 0, r.m.changed
		r.m.mu.Unlock()
		if gone && !r.outSince.IsZero() { // else it is in this step, after which the view changes
			return false, r.gen.giveUp("the late peer has left")
		}
		select {
		case <-r.arrival.work.Done():
			return true, r.arrival.work.Wait(ctx)
		case <-changed:
		case <-time.After(patience - time.Since(from)):
			return false, nil
		case <-ctx.Done():
			return false, context.Cause(ctx)
		}
	}
}

// mustWait reports whether the others have to wait for the late peer.
func (r *straggler) mustWait() bool {
	next := r.m.sampler.Next
	return len(next.All) == len(next.Parts[r.late]) || // nobody else has samples
		r.m.newReport(r.gen).urgent() || !r.outSince.IsZero() && time.Since(r.outSince) > maxOut
}

func (r *straggler) complete() bool { return false }

// stepComm says on whom the others wait in this step. It returns nil if the peers have to make their states
// equal first, or this one was late and has got that of the others.
func (r *straggler) stepComm(ctx context.Context) (*allreduce.Comm, error) {
	said, err := r.decide(ctx, false)
	switch {
	case err != nil:
		return nil, err
	case said == included:
		return r.gen.comm, nil
	case r.gen.rank == r.late:
		r.m.monitor.Wasted(r.m.sampler.Next.Weights.Mine)
		if said == skippedThenCopy {
			return nil, r.receive(ctx)
		}
		r.gen.shared = false
		return nil, nil
	}
	r.m.sampler.Without(r.late, r.gen.rank)
	return r.others, nil
}

// stepDone follows a step. The peers report to each other after those that the late one was in.
func (r *straggler) stepDone(ctx context.Context) (all bool, err error) {
	if r.verdict == included {
		return true, nil
	}
	for r.verdict == skipped && r.m.sampler.Done() { // there is no next step before which it might come
		if _, err := r.decide(ctx, true); err != nil {
			if retry(ctx, err) {
				return false, nil
			}
			return false, err
		}
	}
	switch r.verdict {
	case skippedThenShare:
		r.gen.shared = false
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

// loopEnded: if the loops of the others go on, they learn why this peer leaves them.
func (r *straggler) loopEnded(ctx context.Context) error {
	if r.gen.participants = (everybody{r.gen.comm}); r.m.sampler.Done() {
		return nil
	}
	if r.gen.rank == r.late {
		_ = r.pair.Send(ctx, allreduce.Of([]uint64{noMoreSteps, 0}), 0) // else the ring has broken, which says the same
	}
	return r.gen.giveUp("the loop of this peer has ended")
}

// shareDone notes how many steps this peer has missed, and what it took to have all equal again.
func (r *straggler) shareDone(missed uint64, took time.Duration) {
	r.m.monitor.Missed(missed)
	r.catchUpTime = (r.catchUpTime + took) / 2
}

// A byteCounter counts what is written.
type byteCounter int

func (n *byteCounter) Write(b []byte) (int, error) {
	*n += byteCounter(len(b))
	return len(b), nil
}

// send begins to give the state to the late peer.
func (r *straggler) send() error {
	var b bytes.Buffer
	if err := r.m.replica.save(&b); err != nil {
		return err
	}
	r.pair.StartSend(allreduce.Of([]uint64{uint64(b.Len())}), 1)
	r.stateCopy = r.pair.StartSend(allreduce.Of(b.Bytes()), 1)
	return nil
}

// receive takes it up.
func (r *straggler) receive(ctx context.Context) error {
	n := make([]uint64, 1)
	if err := r.pair.Recv(ctx, allreduce.Of(n), 0); err != nil {
		return err
	}
	if n[0] > 2*maxCopyBytes { // it has hardly grown since the others began to go on without this peer
		return r.gen.giveUp(fmt.Sprintf("a state of %d bytes for a late peer", n[0]))
	}
	b := make([]byte, n[0])
	if err := r.pair.Recv(ctx, allreduce.Of(b), 0); err != nil {
		return err
	}
	l := &r.m.sampler
	was := l.Steps
	if err := r.m.replica.load(bytes.NewReader(b)); err != nil {
		return err
	}
	l.Next = sampler.Step{}
	r.m.monitor.SetSteps(l.Steps)
	r.m.monitor.Missed(l.Steps - was)
	r.rejoined()
	return r.m.hashState()
}

// rejoined follows on all peers when the late one is to be in the next step.
func (r *straggler) rejoined() {
	r.m.sampler.IncludeAll()
	for _, f := range r.m.features {
		f.afterCatchUp(r.gen)
	}
}
