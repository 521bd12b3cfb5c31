package elastic

import (
	"fmt"
	"math"
	"strings"

	"github.com/ringrun/ringrun/elastic/internal/sampler"
)

// This file has the types by which a program describes its data, and gets its samples.

// Samples specifies how the data set is divided into steps and passes. All peers of a run must use the same
// values, except for Set and the Count of a set.
type Samples struct {
	Count  int    // samples in the data set
	Batch  int    // samples in one step, summed over all peers, however many there are; see Scale
	Shard  int    // samples in one pass of one peer; default: Batch, of which each peer gets its part
	Epochs int    // end after this many epochs; 0: no limit
	Steps  uint64 // end after this many steps; 0: no limit
	Seed   uint64 // seed of the shuffle
	Scale  bool   // a step has Batch samples per peer, see Group.LearningRateScale; default: Config.Batch decides

	// Local is how many steps each peer takes on its own (see Group.OwnStep) in one step of the group, which is
	// then a round of Local × Batch samples. A round ends early at the end of an epoch, when peers come or go,
	// and at Steps, which counts local steps: a run has as many samples as without Local. 1: no local steps;
	// default: Config.Local. See also AutoLocal.
	Local int `json:",omitempty"`

	// Rows is the maximum number of samples in one pass. A peer whose part of a step fits takes it in one
	// pass; see Shard.Rows. If all peers have room for more than a Shard, or no Shard is set, parts need not
	// be whole shards, and so follow the speed of the peers more closely. The result of training does not
	// depend on Rows. Default: Shard.
	Rows int `json:"-"`

	// Set names this peer's data, in a run whose peers hold different data. Count is then the size of that set, and
	// Shards yields indices into it. Peers with the same name must hold the same samples, and divide them among
	// themselves. Each step takes the same fraction of every set, so sets count by their size. A peer whose Count is 0
	// contributes nothing. By default the run waits for a set that has lost all its peers; see Config.MinSize.
	Set string `json:",omitempty"`

	// Private makes the training differentially private for each sample. It needs a Set. Each step then takes each sample
	// with the probability Batch / (all samples), by a secret choice, so an epoch has no sample for certain. Each pass has
	// one sample, or none; Shard must be 1, which is the default in package loop.
	Private Privacy `json:",omitzero"`
}

// Privacy is the budget of Samples.Private. It covers the gradients, and so the model. Averaged losses, the results of
// Group.Sum and the choice of hyperparameters are outside of it.
type Privacy = struct {
	// Epsilon and Delta bound what all runs on a set together reveal of one sample; see Config.Budgets. The default
	// Delta is 1e-5, and it should be less than one over the number of samples. Clip is the norm to which the gradient
	// of each sample is scaled down.
	Epsilon, Delta, Clip float64

	// Epochs and Steps are the length of the whole run, over which the budget is spread. They default to those of the
	// Samples, so a program that calls Shards more than once must set one.
	Epochs int
	Steps  uint64
}

// PrivacySpent is how much of its budget a set has spent, in all runs.
type PrivacySpent struct {
	Epsilon float64 `json:"epsilon"`
	Budget  float64 `json:"budget"`
	Delta   float64 `json:"delta"`
}

// String rounds up, as in "ε = 0.731 of 1 at δ = 1e-05".
func (p PrivacySpent) String() string {
	return fmt.Sprintf("ε = %.3f of %v at δ = %v", math.Ceil(1000*p.Epsilon)/1000, p.Budget, p.Delta)
}

// AutoLocal, as Samples.Local, lets the peers choose the number of local steps from round to round: the
// smallest for which reducing takes about a twentieth of the time spent computing.
const AutoLocal = sampler.AutoLocal

// Weights are the contributions to a step, in full passes: samples divided by Samples.Shard. In a loop
// without Shards every peer has weight 1.
type Weights struct {
	Mine  float64 // this peer's contribution; may be 0
	Total float64 // the sum over all peers

	// Whole tells a program that has called Group.Carries to send everything that it holds back, such as
	// residuals. It is set on all peers in the same step.
	Whole bool

	// Short is set, on all peers and only in Commit, if the step is a round of local steps that a join or drain has
	// cut short.
	Short bool
}

// A Shard is the input of one pass.
type Shard struct {
	Epoch   int    // complete epochs before this step
	Step    uint64 // steps committed before this one
	Samples []int  // at most Rows sample indices; may be empty if there are more peers than shards
	Last    bool   // this peer's part of the step ends with this pass

	// Rows is the number of samples that a graph needs room for: the size of this peer's largest pass in a
	// full step, as long as the group and its shares do not change. Without Samples.Rows it is always
	// Samples.Shard.
	Rows int
}

// A Set is one of the named data sets of a run; see Samples.Set.
type Set struct {
	Name string `json:"name"`
	// Count is the number of its samples, or -1 for a stream.
	Count int `json:"count"`
	// From is the first epoch in which it takes part, counted from 0.
	From int `json:"from,omitempty"`
	// Missed counts the samples that were due since then and were not used, as when the set had no peer.
	Missed int `json:"missed,omitempty"`
}

// String describes the set, as in "north (700 samples, 35 missed)".
func (s Set) String() string {
	about := fmt.Sprintf("%d samples", s.Count)
	if s.Count == sampler.Stream {
		about = "a stream"
	}
	if s.From > 0 {
		about += fmt.Sprintf(", absent before epoch %d", s.From+1)
	}
	if s.Missed > 0 {
		about += fmt.Sprintf(", %d missed", s.Missed)
	}
	return fmt.Sprintf("%s (%s)", s.Name, about)
}

func setsOf(layout sampler.Layout) (sets []Set) {
	for _, set := range layout {
		sets = append(sets, Set(set))
	}
	return sets
}

func layoutOf(sets []Set) (layout sampler.Layout) {
	for _, set := range sets {
		layout = append(layout, sampler.Set(set))
	}
	return layout
}

// A Summand is the result of one batch in SumNamed, or the total of all.
type Summand struct {
	// Sums are the numbers that are added up.
	Sums []float64
	// Shape tells the program how to interpret Sums. It must be the same for all batches.
	Shape string
}

// nameSets returns, for example, "sets north, south".
func nameSets(names []string) string {
	switch len(names) {
	case 0:
		return "no set"
	case 1:
		return "set " + names[0]
	}
	return "sets " + strings.Join(names, ", ")
}
