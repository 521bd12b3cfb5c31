package stats

import (
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"go.uber.org/zap"
)

// A peer is slow when its passes take slowFactor times the median of the other peers, for slowTime and
// slowLooks exchanges of speeds. It has recovered when they take less than fineFactor times, for as long.
// Each time that a peer is slow again, it must be so twice as long to be reported.
const (
	slowFactor = 1.3
	fineFactor = 1.15
	slowTime   = 2 * time.Second
	slowLooks  = 5
	slowPass   = 100 * time.Microsecond // shorter passes are not compared
	mostTimes  = 7                      // it must last 4 minutes then
)

// A slowDetector compares how long passes take on all peers. It has no clock.
type slowDetector struct {
	peers map[string]*slowState
}

// A slowState is the judgement of one peer.
type slowState struct {
	slow  bool
	since time.Time // since when its passes contradict the judgement, else zero
	looks int
	times int // how often it has been slow
}

// update takes the time of a pass on each peer, 0 if unknown. It returns how many times slower than the
// others each peer is, and the ranks whose judgement has changed.
func (p *slowDetector) update(now time.Time, ids []string, passes []time.Duration) (factors []float64, changed []int) {
	old := p.peers
	p.peers = make(map[string]*slowState, len(ids))
	factors = make([]float64, len(ids))
	known := slices.DeleteFunc(slices.Clone(passes), func(d time.Duration) bool { return d <= 0 })
	slices.Sort(known)
	for i, id := range ids {
		q := old[id]
		if q == nil {
			q = &slowState{}
		}
		p.peers[id] = q
		if passes[i] <= 0 || len(known) < 2 {
			continue
		}
		others := typical(known, passes[i])
		if others < slowPass {
			continue
		}
		factors[i] = float64(passes[i]) / float64(others)
		if q.update(now, factors[i]) {
			changed = append(changed, i)
		}
	}
	return factors, changed
}

// update reports whether the judgement changes.
func (q *slowState) update(now time.Time, factor float64) bool {
	if q.slow && factor >= fineFactor || !q.slow && factor <= slowFactor {
		q.since, q.looks = time.Time{}, 0
		return false
	}
	if q.since.IsZero() {
		q.since = now
	}
	if q.looks++; q.looks < slowLooks || now.Sub(q.since) < slowTime<<min(q.times, mostTimes) {
		return false
	}
	*q = slowState{slow: !q.slow, times: q.times}
	if !q.slow {
		q.times++
	}
	return true
}

// typical is the median of the others, for one of the sorted passes.
func typical(sorted []time.Duration, own time.Duration) time.Duration {
	middle := (len(sorted) - 2) / 2
	if at, _ := slices.BinarySearch(sorted, own); at <= middle {
		middle++
	}
	return sorted[middle]
}

// A Speed is what a peer reports about its speed.
type Speed struct {
	Pass int64 // ns that a full pass has taken lately, on average; 0: there was none
	Lost int   // per mille of the time, in steps that took much longer than they usually do
	Busy bool  // other processes want the processors of its host
	why  reason
}

// Speed returns this peer's speed since the last call. It and CompareSpeed are for the goroutine that trains.
func (w *Stats) Speed() (s Speed) {
	s.Pass, s.Lost = w.worked()
	if q := w.slowDetector.peers[w.position.Load().id]; q != nil && (q.slow || q.looks > 0) { // or is about to be called so
		s.why = w.processStats.reason()
	} else {
		w.processStats.look(lookSeldom)
	}
	return s
}

// Word packs it:
//
//	+------+------+------+-------+--------+
//	| busy | pass | lost | cause | amount |
//	+------+------+------+-------+--------+
//	  1      39     10     3       11       bits, the highest first
func (s Speed) Word() uint64 {
	busy := uint64(0)
	if s.Busy {
		busy = 1 << 63
	}
	return busy | uint64(s.Pass)<<24 | uint64(s.Lost)<<14 | uint64(s.why.cause)<<11 | uint64(min(s.why.amount, mostAmount))
}

// ParseSpeed is the inverse of Word.
func ParseSpeed(word uint64) Speed {
	return Speed{int64(word >> 24 & MaxPassTime), int(min(word>>14&(1<<10-1), 1000)), word>>63 == 1, reason{cause(word >> 11 & 7), uint32(word & mostAmount)}}
}

// CompareSpeed reports the peers that have become slow or have recovered. known is the sampler's estimate of
// a pass on each peer, in ns; speeds give the causes.
func (w *Stats) CompareSpeed(peers []string, known []int64, speeds []Speed) {
	passes := make([]time.Duration, len(known))
	for r, ns := range known {
		passes[r] = time.Duration(ns)
	}
	factors, changed := w.slowDetector.update(time.Now(), peers, passes)
	var slow []event.SlowPeer
	for r, id := range peers {
		if w.slowDetector.peers[id].slow && factors[r] > 1 { // else it is about to be called slow no longer
			slow = append(slow, event.SlowPeer{ID: id, Factor: factors[r], Cause: speeds[r].why.String()})
		}
	}
	w.slow.Store(&slow)
	for _, r := range changed {
		w.tellSlow(event.SlowPeer{ID: peers[r], Factor: factors[r], Cause: speeds[r].why.String()}, w.slowDetector.peers[peers[r]].slow)
	}
}

// tellSlow emits the change on every peer, and logs it on rank 0 and on the slow peer.
func (w *Stats) tellSlow(s event.SlowPeer, slow bool) {
	what, kind := "a peer is slow", event.Slow
	if !slow {
		what, kind, s.Cause = "a peer is no longer slow", event.Recovered, ""
	}
	w.Emit(event.Event{Kind: kind, Steps: w.Committed(), Slow: &s})
	if at := w.position.Load(); at.rank == 0 || s.ID == at.id {
		fields := []zap.Field{zap.String("slow", s.ID), zap.Float64("factor", float64(int(s.Factor*100))/100)}
		if slow {
			fields = append(fields, zap.String("cause", s.Cause))
		}
		w.Warn(what, fields...)
	}
}

// Slow returns the peers that are slow now.
func (w *Stats) Slow() []event.SlowPeer { return *w.slow.Load() }

// Why says what may slow this peer down, "" if nothing is known to.
func (w *Stats) Why() string {
	if why := w.processStats.reason(); why.cause != unknown {
		return why.String()
	}
	return ""
}
