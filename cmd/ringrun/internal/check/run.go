package check

import (
	"errors"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
)

// A plan says how to run the program once. Steps count from 1 on, through all trainings of the program.
type plan struct {
	name    string
	peers   int
	variant variant
	// isSimplified is set if a script runs without dropout and batch norm; see simplify.
	isSimplified bool
	// nudges is set if each step begins with slightly other weights than in the first run.
	nudges bool

	// stops are the steps after which the run is stopped and resumed.
	stops []int
	// kill is the step in which the first peer is killed and replaced, or 0.
	kill int
	// delay is added to the first step of a program that writes files.
	delay time.Duration
}

// A run is what a plan has given.
type run struct {
	plan
	compare.History
	// epochEnds are the steps that have ended an epoch, and trainings the steps before each training, by its number.
	epochEnds []int
	trainings map[int]int
	// sets has the names of the peers' data sets.
	sets map[string]bool
	// first is the first report with a state.
	first *visit
	// signs has the names of the files that the workers have created for the check.
	signs map[string]bool
	// notes are the workers' notes for the user, and printed has their first lines of any kind.
	notes, printed []string

	// isCut is set if the check has ended the run, and not the program.
	isCut bool
	// files are those that it has left, and filesAtStops those that it had written at each stop.
	files        files
	filesAtStops []files

	// err is why the run has not gone as planned. output then has the last lines of the workers.
	err    error
	output []string
}

// endsKillAlone reports whether the survivor of a kill has computed all rows of that step, which rounds differently. A Ring
// does so, since it admits a newcomer only between two steps.
func (r *run) endsKillAlone() bool { return r.kill > 0 && r.isOfRing() }

func (r *run) isOfRing() bool { return r.first != nil && r.first.state.IsOfRing }

// newcomersFirst returns the first step of the replacement, or 0 without a kill.
func (r *run) newcomersFirst() int {
	if r.endsKillAlone() {
		return r.kill + 1
	}
	return r.kill
}

// A script leaves these signs when it uses something; see trials.py. Only a simplified run has the last two.
const (
	autocastSign     = "autocast"
	microBatchesSign = "micro-batches"
	dropoutSign      = "dropout"
	batchNormSign    = "batch-norm"
)

// A failure is an error of the program. Any other error of a run says nothing about the program.
type failure string

func (f failure) Error() string { return string(f) }

var (
	errOtherRelease = errors.New("the program was built with another release of ringrun: build it with this one")
	errNoState      = errors.New("the program has no state that the peers share (Group.SetState), so there is nothing to compare")
	errFixedRanks   = errors.New("the script uses torch.distributed or Horovod, and keeps its state itself: " +
		"the check is for Replica and, with -elastic, Trainer and Lightning")
)
