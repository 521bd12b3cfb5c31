package bundle

import (
	"math"
	"sync"
	"time"
)

// How many connections are worth having. No property of a network tells that, so the dialer tries it on the frames that it
// sends anyway. It begins with one connection, and doubles their number for as long as that makes the link clearly faster.
// Each trial has four turns, in which the base and the double alternate, so that a change of the load is not taken for a gain.
//
// Measurements err and networks change, so the search is repeated after a rest, from half the number that it has found. The
// rests grow while the result stays the same.

const (
	// mostSearched is the most connections that a search arrives at.
	mostSearched = 16

	// firstGain is how much faster than each turn with one connection each turn with two must be. It is far above the noise,
	// because most links gain nothing.
	firstGain = 1.3
	// A later doubling is followed by another if its mean gain is furtherGain. It is kept unless it is below leastGain: flows
	// are known to be limited by then, and the bursts that such limits allow hide a part of the gain.
	furtherGain = 1.1
	leastGain   = 0.97

	// slowestRate is the speed, in bytes per second, below which no second connection is tried. Such a line is full, and
	// more connections would lengthen its queue and take the share of its other users.
	slowestRate = 500e3

	// A rest lasts for a multiple of the bytes of the search before it, which bounds what searching costs. The factor begins
	// at restGrowth, and is multiplied by it up to longestRest.
	restGrowth  = 4
	longestRest = 256

	// A turn lasts for at least so many bytes for each connection of the base, so much busy time and so many round trips.
	turnBytes      = 2 << 20
	turnTime       = 100 * time.Millisecond
	turnRoundTrips = 10
)

// A search decides on the number of connections of one link. It is a pure state machine.
type search struct {
	// base is the best number so far.
	base int
	// rest is the number of bytes until the next search. It is 0 during a search.
	rest int64
	// spent is the number of bytes that have been sent during this search.
	spent int64
	// turn counts the turns of the current trial, and rates has the results of those that have ended.
	turn  int
	rates [4]float64

	// result is the number that the last search has found, and restFactor is the factor of the rest after it.
	result     int
	restFactor int64
}

// fixed returns a search that never begins.
func fixed(connections int) search { return search{base: connections, rest: math.MaxInt64} }

func (s *search) isActive() bool { return s.rest == 0 }

// connections returns how many connections should be open.
func (s *search) connections() int {
	if s.turn == 0 {
		return s.base
	}
	return 2 * s.base
}

// inUse returns how many of them should get parts of the next frame.
func (s *search) inUse() int {
	if s.turn == 2 {
		return s.base
	}
	return s.connections()
}

// count records that a frame is sent, which may end the rest.
func (s *search) count(bytes int) {
	switch {
	case s.isActive():
		s.spent += int64(bytes)
	case s.rest > int64(bytes):
		s.rest -= int64(bytes)
	default:
		s.rest = 0
		s.base = max(s.base/2, 1)
	}
}

// observe ends a turn, in which the link has carried rate bytes per second.
func (s *search) observe(rate float64) {
	s.rates[s.turn] = rate
	s.turn++

	r := &s.rates
	switch s.turn {
	case 1:
		if s.base == 1 && rate < slowestRate {
			s.settle()
		}
	case 2:
		// Most links gain nothing, and need not wait for the other turns.
		if s.base == 1 && r[1] < firstGain*r[0] {
			s.settle()
		}
	case 4:
		s.judge([2]float64{r[0], r[2]}, [2]float64{r[1], r[3]})
	}
}

// judge ends a trial.
func (s *search) judge(base, double [2]float64) {
	gain := (double[0] + double[1]) / (base[0] + base[1])
	keeps, continues := gain >= leastGain, gain >= furtherGain
	if s.base == 1 {
		keeps = min(double[0], double[1]) >= firstGain*max(base[0], base[1])
		continues = keeps
	}

	if keeps {
		s.base *= 2
	}
	if !continues || s.base == mostSearched {
		s.settle()
		return
	}

	// The last turn is also the first of the next trial.
	s.rates[0] = double[1]
	s.turn = 1
}

// settle ends the search with the base.
func (s *search) settle() {
	factor := int64(restGrowth)
	if s.base == s.result {
		factor = min(restGrowth*s.restFactor, longestRest)
	}
	*s = search{base: s.base, rest: factor * max(s.spent, turnBytes), result: s.base, restFactor: factor}
}

// A window is the measurement of one turn. It begins with a warm-up that is not counted: until the bytes that were sent in
// the turn before have arrived, and new connections have got up to speed.
type window struct {
	// isWarm is set after the warm-up. earlier is the backlog of all connections when the turn began.
	isWarm  bool
	earlier int

	// delivered is the number of bytes that have arrived at the other end.
	delivered int
	// sending is the time from Begin to the end of Push, and busy is the time in which some connection had a backlog. The
	// first is longer if the processor limits the link, and the second if the network does. Neither has the pauses between
	// steps.
	sending, busy time.Duration
}

func (w *window) duration() time.Duration { return max(w.sending, w.busy) }

// finish returns the speed of the link in bytes per second, or false if the turn must go on.
func (w *window) finish(base int, rtt time.Duration) (rate float64, ok bool) {
	if w.duration() < turnRoundTrips*rtt {
		return 0, false
	}

	if !w.isWarm {
		if w.delivered >= w.earlier {
			*w = window{isWarm: true}
		}
		return 0, false
	}
	if w.delivered < base*turnBytes || w.duration() < turnTime {
		return 0, false
	}
	return float64(w.delivered) / w.duration().Seconds(), true
}

// A Memory holds the result of the last search on the way to one host, so that the links of the next view begin with it.
// The zero value is empty, and several links may use it at once.
type Memory struct {
	mu   sync.Mutex
	last search
}

func (m *Memory) store(s search) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.last = s
}

// recall returns the last result, or a new search.
func (m *Memory) recall() search {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.last.base == 0 {
		return search{base: 1}
	}
	return m.last
}
