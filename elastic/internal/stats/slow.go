package stats

import (
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"go.uber.org/zap"
)

// Detection of slow peers, for reporting only. The peers periodically exchange a Speed, and each passes the
// result to CompareSpeed, which emits an event when a peer becomes slow or recovers.
//
// A peer is slow when its passes take slowFactor times the median of the other peers, for both slowTime and
// slowExchanges exchanges. It has recovered when they take less than fineFactor times, for as long.
// slowTime doubles after each of its recoveries, against flapping.

const (
	slowFactor    = 1.3
	fineFactor    = 1.15
	slowTime      = 2 * time.Second
	slowExchanges = 5
	slowPass      = 100 * time.Microsecond // shorter passes are not compared
	mostTimes     = 7                      // most doublings of slowTime: 4 minutes
)

// A slowDetector compares the pass times of all peers. The caller supplies the current time.
type slowDetector struct {
	peers map[string]*slowState
}

// A slowState is the verdict on one peer.
type slowState struct {
	slow      bool
	since     time.Time // since when its passes contradict the verdict, or zero
	exchanges int       // exchanges since then
	times     int       // how often it has recovered
}

// update takes the time of a pass on each peer, 0 if unknown. It returns how many times slower than the
// others each peer is, and the ranks whose verdict has changed.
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
		others := medianOfOthers(known, passes[i])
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

// update reports whether the verdict changes.
func (q *slowState) update(now time.Time, factor float64) bool {
	if q.slow && factor >= fineFactor || !q.slow && factor <= slowFactor {
		q.since, q.exchanges = time.Time{}, 0
		return false
	}
	if q.since.IsZero() {
		q.since = now
	}
	if q.exchanges++; q.exchanges < slowExchanges || now.Sub(q.since) < slowTime<<min(q.times, mostTimes) {
		return false
	}
	*q = slowState{slow: !q.slow, times: q.times}
	if !q.slow {
		q.times++
	}
	return true
}

// medianOfOthers returns the median of sorted without its element own.
func medianOfOthers(sorted []time.Duration, own time.Duration) time.Duration {
	middle := (len(sorted) - 2) / 2
	if at, _ := slices.BinarySearch(sorted, own); at <= middle {
		middle++
	}
	return sorted[middle]
}

// A Speed is what a peer reports about its speed.
type Speed struct {
	Pass int64 // recent mean time of a full pass, in ns; 0 if there was none
	Lost int   // per mille of the time lost in unusually long steps
	Busy bool  // other processes compete for the host's processors
	why  reason
}

// Speed returns this peer's speed since the last call. Speed and CompareSpeed belong to the training goroutine.
func (w *Stats) Speed() (s Speed) {
	s.Pass, s.Lost = w.takeComputeTime()
	if q := w.slowDetector.peers[w.position.Load().id]; q != nil && (q.slow || q.exchanges > 0) { // slow, or about to be
		s.why = w.processStats.reason()
	} else {
		w.KeepBaseline()
	}
	return s
}

// KeepBaseline reads the kernel's counters now and then, so that Why has a reading to compare with when it is first called.
func (w *Stats) KeepBaseline() { w.processStats.sample(sampleSeldom) }

// Word packs the speed into 64 bits:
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
		if w.slowDetector.peers[id].slow && factors[r] > 1 { // otherwise it is about to recover
			slow = append(slow, event.SlowPeer{ID: id, Factor: factors[r], Cause: speeds[r].why.explaining(factors[r]).String()})
		}
	}
	w.slow.Store(&slow)
	for _, r := range changed {
		w.reportSlow(event.SlowPeer{ID: peers[r], Factor: factors[r], Cause: speeds[r].why.explaining(factors[r]).String()}, w.slowDetector.peers[peers[r]].slow)
	}
}

// explaining returns r if it accounts for at least half of the time that a peer loses which is factor times as slow
// as the others. Otherwise the cause is unknown.
func (r reason) explaining(factor float64) reason {
	lostPercent := 100 * (1 - 1/factor)
	if r.cause != paging && float64(r.amount) < lostPercent/2 {
		return reason{}
	}
	return r
}

// reportSlow emits the change on every peer, and logs it on rank 0 and on the slow peer.
func (w *Stats) reportSlow(s event.SlowPeer, slow bool) {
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

// Why returns what may be slowing this peer down, or "" if no cause is known.
func (w *Stats) Why() string {
	if why := w.processStats.reason(); why.cause != unknown {
		return why.String()
	}
	return ""
}
