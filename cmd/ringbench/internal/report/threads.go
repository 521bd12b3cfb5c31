package report

import (
	"fmt"
	"slices"
	"strings"
)

// The peers of a host divide its CPUs among them, and a single peer has them all. So the rows of a study alone cannot
// show what threads gain, or whether several hosts are faster with one peer each.

// A Threading is a run with other threads than the rows have.
type Threading struct {
	Option []string
	Peers  int
	// Failure is the error that has ended its runs, if any.
	Failure error

	turns []Measurement
}

func (t Threading) String() string { return strings.Join(t.Option, " ") }

var (
	// oneThread is for one peer, and onePeerEach for all hosts.
	oneThread   = []string{"-env", "GOMAXPROCS=1", "-env", "OMP_NUM_THREADS=1"}
	onePeerEach = []string{"-nproc-per-node", "1"}
)

// ChooseThreadings sets Threadings, once each row has a measurement.
func (s *Study) ChooseThreadings() {
	rows := s.rows(Strong)
	if rows[0].Threads < 2 {
		return
	}

	if len(rows) > 1 && rows[1].Hosts == 1 {
		s.Threadings = append(s.Threadings, Threading{Option: oneThread, Peers: 1})
	}
	if last := rows[len(rows)-1]; last.Hosts > 1 && last.Peers > last.Hosts {
		s.Threadings = append(s.Threadings, Threading{Option: onePeerEach, Peers: last.Hosts})
	}
}

// AddToThreading adds a measurement with Threadings[i].
func (s *Study) AddToThreading(i int, m Measurement) {
	s.Threadings[i].turns = append(s.Threadings[i].turns, s.withLikeEpochs(m))
}

// threading returns the row of the runs with an option, if there are any.
func (s *Study) threading(option []string) (r Row, isMeasured bool) {
	for _, t := range s.Threadings {
		if slices.Equal(t.Option, option) && len(t.turns) > 0 {
			r = summarize(t.turns)
			r.Hosts = t.Peers
			r.option = option
			return r, true
		}
	}
	return Row{}, false
}

// singleThread returns the row of one peer with one thread. A program that sets its threads itself has none.
func (s *Study) singleThread() (r Row, isMeasured bool) {
	r, isMeasured = s.threading(oneThread)
	return r, isMeasured && r.Threads == 1
}

// threadsExplain reports whether fewer threads account for half of the time that the passes of a row lose against one peer.
func (s *Study) threadsExplain(one, r Row) bool {
	single, isMeasured := s.singleThread()
	if !isMeasured || r.Threads >= one.Threads {
		return false
	}

	work := r.workOfAPeer(one.Measurement)
	return 2*work*(single.passesMS()-one.passesMS()) >= r.passesMS()-work*one.passesMS()
}

// compareThreads returns the sentences that compare threads with peers, or "".
func (s *Study) compareThreads() string {
	rows := s.rows(Strong)
	var sentences []string

	if single, isMeasured := s.singleThread(); isMeasured {
		var gains []string
		for _, r := range rows {
			if r.Hosts == 1 {
				gains = append(gains, fmt.Sprintf("%.2f for %s", r.MedianRate/single.MedianRate, r.describeThreads()))
			}
		}
		sentences = append(sentences, fmt.Sprintf("On one host, the speedup over a single thread is %s.", strings.Join(gains, ", ")))
	}

	if spread, isMeasured := s.threading(onePeerEach); isMeasured {
		last := rows[len(rows)-1]
		sentences = append(sentences, fmt.Sprintf("On %d hosts, %s are %.2f times as fast as %s.",
			last.Hosts, spread.describeThreads(), spread.MedianRate/last.MedianRate, last.describeThreads()))
	}

	if sentences == nil {
		return ""
	}
	return "Threads against peers: " + strings.Join(sentences, " ")
}

func (r Row) describeThreads() string {
	return fmt.Sprintf("%s with %s", count(r.Peers, "peer"), count(r.Threads, "thread"))
}

// threadNotes returns a note for each Threading that could not be measured.
func (s *Study) threadNotes() (notes []string) {
	for _, t := range s.Threadings {
		if t.Failure != nil {
			notes = append(notes, fmt.Sprintf("A run with %s has failed (%s).", t, firstLine(t.Failure)))
		}
	}
	return notes
}
