// Package hang decides when a peer whose program makes no progress prints its stack, and when it ends itself.
//
// Each peer judges only itself, so a stack never leaves its site, and no peer can have another one killed.
package hang

import (
	"slices"
	"time"
)

const (
	// awaitedTime is the shortest pause that is reported if other peers wait, and lonelyTime if none does.
	awaitedTime = 10 * time.Second
	lonelyTime  = time.Minute
	// A pause must also last so many times as long as a step, and as the last one that was reported.
	pauseFactor = 4

	// reserveLag is how far a peer in reserve may be behind the run.
	reserveLag = 2 * time.Second
)

// Progress is what peers tell each other.
type Progress struct {
	Rank     int    `json:"rank"`
	Steps    uint64 `json:"steps"`
	HasState bool   `json:"has_state"`

	// Busy is for how long the program has run without returning to ringrun, and Waiting for how long the peer has waited
	// for others. At most one is not zero.
	Busy    time.Duration `json:"busy"`
	Waiting time.Duration `json:"waiting"`
}

// A Peer is the one that is judged.
type Peer struct {
	Progress
	StepTime time.Duration

	// CanResume is set if the run can be started again from a file, and IsOver if it has made all its steps.
	CanResume bool
	IsOver    bool
}

// A Verdict is what a peer must do.
type Verdict int

const (
	Continue Verdict = iota
	Report           // print the stack
	Spare            // print the stack, and why the timeout does not apply
	Kill             // print the stack, and end the worker
)

// A Judge follows the pauses of one peer.
type Judge struct {
	// Timeout is the pause after which the worker is killed; 0: never.
	Timeout time.Duration

	longestReported time.Duration

	// These belong to the current pause.
	verdict Verdict // the gravest so far
	nextAsk time.Duration
}

// Look is called at regular times. ask returns the progress of other peers, and is called only in a long pause.
func (j *Judge) Look(self Peer, ask func() []Progress) Verdict {
	if self.Busy == 0 {
		j.verdict = Continue
		j.nextAsk = 0
		return Continue
	}
	if j.verdict != Continue {
		j.longestReported = max(j.longestReported, self.Busy)
	}

	// A program that has not begun to train may be loading its data, for which no step is a measure.
	isOverdue := j.Timeout > 0 && self.Busy >= j.Timeout && self.HasState && j.verdict != Kill
	isUnusual := self.Busy >= max(awaitedTime, pauseFactor*self.StepTime, pauseFactor*j.longestReported, j.nextAsk)
	if !isOverdue && !isUnusual {
		return Continue
	}
	if isUnusual {
		j.nextAsk = self.Busy + awaitedTime
	}

	others := ask()
	verdict := Continue
	if isUnusual && (self.Busy >= lonelyTime || (self.HasState && self.isAwaited(others))) {
		verdict = Report
	}
	if isOverdue {
		verdict = max(verdict, j.judgeOverdue(self, others))
	}
	if verdict <= j.verdict {
		return Continue
	}

	j.verdict = verdict
	j.longestReported = max(j.longestReported, self.Busy)
	if verdict != Kill && !self.isAwaited(others) && !self.isFirstBusy(others) {
		return Continue // all peers are in the same pause, and one stack is enough
	}
	return verdict
}

func (j *Judge) judgeOverdue(self Peer, others []Progress) Verdict {
	lag := 1 + uint64(reserveLag/max(self.StepTime, time.Microsecond))
	isEnding := false
	for _, p := range others {
		if !p.HasState || p.Steps+lag < self.Steps {
			continue
		}
		if self.delays(p, j.Timeout/2) {
			return Kill
		}

		// That peer has just finished the same long work, so this one may be about to.
		isEnding = isEnding || p.Busy < j.Timeout/2
	}

	switch {
	case isEnding || self.IsOver:
		return Continue
	case self.CanResume:
		return Kill
	}
	return Spare
}

// delays reports whether another peer has waited for some time, or has gone on without this one.
func (p Peer) delays(other Progress, least time.Duration) bool {
	return other.Waiting >= least || (other.Steps > p.Steps+1 && other.Busy < least)
}

func (p Peer) isAwaited(others []Progress) bool {
	return slices.ContainsFunc(others, func(other Progress) bool { return other.HasState && p.delays(other, awaitedTime/2) })
}

func (p Peer) isFirstBusy(others []Progress) bool {
	return !slices.ContainsFunc(others, func(other Progress) bool { return other.Rank < p.Rank && other.Busy > p.Busy/2 })
}
