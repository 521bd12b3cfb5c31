package event

import "cmp"

// A Course describes a program's loop to ringbench report: how long it trains, and which of its work the peers do not divide.
// A field is zero if its value is not known.
type Course struct {
	// Epoch is the number of the epoch of the last step.
	Epoch int `json:"epoch,omitempty"`
	// PerEpoch is the work of an epoch, in the unit of the Totals. It is an estimate until the first epoch has ended.
	PerEpoch float64 `json:"per_epoch,omitempty"`
	// MaxEpochs and MaxSteps are the limits of the training. With local steps, MaxSteps counts those.
	MaxEpochs int `json:"max_epochs,omitempty"`
	MaxSteps  int `json:"max_steps,omitempty"`

	// Parts is the number of pieces of a batch that cannot be divided further, such as rows.
	Parts int `json:"parts,omitempty"`
	// Threads is the number of threads with which the peer may compute.
	Threads int `json:"threads,omitempty"`

	// BeforePass and AfterPass are the seconds that the body of a loop over Ring.Batches has spent outside of RunAll so far:
	// before the first pass of each step, and from then on.
	BeforePass float64 `json:"before_pass,omitempty"`
	AfterPass  float64 `json:"after_pass,omitempty"`
	// Undivided says which operations of such a loop every peer computes for all rows, and why.
	Undivided []string `json:"undivided,omitempty"`
}

// Epochs counts what a peer has seen of the epochs. The work between two epochs, such as an evaluation, makes the last step
// of one or the first step of the next longer. So these steps at the boundaries are also counted apart from the others.
type Epochs struct {
	// Begun is the number of epochs that have begun after another one.
	Begun int `json:"begun,omitempty"`
	// Work is that of the current epoch so far, and LastWork that of the epoch before it.
	Work     float64 `json:"work,omitempty"`
	LastWork float64 `json:"last_work,omitempty"`

	// These are the parts of the same fields of Totals and Course that belong to steps at the boundaries.
	Steps       uint64  `json:"steps,omitempty"`
	Elapsed     float64 `json:"elapsed,omitempty"`
	Computing   float64 `json:"computing,omitempty"`
	Reducing    float64 `json:"reducing,omitempty"`
	Applying    float64 `json:"applying,omitempty"`
	Overlapping float64 `json:"overlapping,omitempty"`
	BeforePass  float64 `json:"before_pass,omitempty"`
	AfterPass   float64 `json:"after_pass,omitempty"`
}

// Follow sets t.Epochs from the totals of the step before, which are zero for the first step. It returns false if t is
// from the middle of a boundary. Such totals must not be reported, since they may have a part of the work between two epochs.
func (t *Totals) Follow(before Totals) (isReportable bool) {
	e := before.Epochs
	begins := before.Commits > 0 && t.Course.Epoch != before.Course.Epoch
	if begins {
		e.Begun++
		e.LastWork, e.Work = e.Work, 0
	}

	t.Course.PerEpoch = cmp.Or(e.LastWork, t.Course.PerEpoch)
	hadWorkLeft := e.Work < t.Course.PerEpoch
	e.Work += t.Trained - before.Trained
	ends := hadWorkLeft && e.Work >= t.Course.PerEpoch

	if before.Commits > 0 && (begins || ends) {
		e.Steps += t.Steps - before.Steps
		e.Elapsed += t.Elapsed - before.Elapsed
		e.Computing += t.Computing - before.Computing
		e.Reducing += t.Reducing - before.Reducing
		e.Applying += t.Applying - before.Applying
		e.Overlapping += t.Overlapping - before.Overlapping
		e.BeforePass += t.Course.BeforePass - before.Course.BeforePass
		e.AfterPass += t.Course.AfterPass - before.Course.AfterPass
	}

	t.Epochs = e
	return begins || !ends
}

// WithinEpochs returns the totals without the steps at the boundaries of epochs, and without their times.
func (t Totals) WithinEpochs() Totals {
	e := t.Epochs
	t.Steps -= e.Steps
	t.Elapsed -= e.Elapsed
	t.Computing -= e.Computing
	t.Reducing -= e.Reducing
	t.Applying -= e.Applying
	t.Overlapping -= e.Overlapping
	t.Course.BeforePass -= e.BeforePass
	t.Course.AfterPass -= e.AfterPass
	return t
}
