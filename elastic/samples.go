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
	// Count is the number of samples in the data set. Shards yields indices from 0 to Count-1. It must be at least 1,
	// unless Set is given.
	Count int

	// Batch is the global batch size: the number of samples in one step, summed over all peers, however many there
	// are. It must be at least 1. See also Scale.
	Batch int

	// Shard is the number of samples in one pass of one peer (the micro-batch size), at most Batch. A peer with a
	// larger part of the batch accumulates gradients over several passes. The default is Batch, of which each peer
	// gets its part.
	Shard int

	// Epochs ends the loop after this many epochs. The default, 0, means no limit.
	Epochs int

	// Steps ends the loop after this many steps. The default, 0, means no limit.
	Steps uint64

	// Seed determines the order into which the samples are shuffled in each epoch.
	Seed uint64

	// Scale makes Batch the batch size of each peer, so that the global batch size grows with the number of peers; see
	// Group.LearningRateScale. It is also turned on if Config.Batch is "scale".
	Scale bool

	// Local is the number of local steps: updates that each peer makes without communication (see Group.OwnStep)
	// within one step of the group. That step is then called a round, and has Local × Batch samples. A round ends
	// early at the end of an epoch, when peers join or leave, and at Steps. Steps then counts local steps, so a run
	// has as many samples as without Local. The value 1 means no local steps, and the default is Config.Local. See
	// also AutoLocal.
	Local int `json:",omitempty"`

	// Rows is the maximum number of samples in one pass. A peer whose part of a step fits takes it in one
	// pass; see Shard.Rows. If all peers have room for more than a Shard, or no Shard is set, parts need not
	// be whole shards, and so follow the speed of the peers more closely. The result of training does not
	// depend on Rows. The default is Shard.
	Rows int `json:"-"`

	// Set names this peer's data, in a run whose peers hold different data. Count is then the size of that set, and
	// Shards yields indices into it. Peers with the same name must hold the same samples, and divide them among
	// themselves. Each step takes the same fraction of every set, so sets count by their size. A peer whose Count is 0
	// contributes nothing. By default the run waits for a set that has lost all its peers; see Config.MinSize.
	// The gradients of different sets are hidden from each other in a secure sum; see Config.Secure.
	Set string `json:",omitempty"`

	// Private turns on differential privacy for each sample. It is off by default, and needs a Set. Each step then
	// draws each sample in secret, with the probability Batch / (all samples), so an epoch is not certain to use every
	// sample. Each pass has one sample, or none. Shard must be 1, which is then the default in package loop.
	Private Privacy `json:",omitzero"`
}

// Privacy is the budget of Samples.Private. It covers the gradients, and so the model. Losses, other averages and the
// results of Group.Sum have no noise, so they stay at their site. The choice of hyperparameters is outside of the budget.
type Privacy = struct {
	// Epsilon is the ε of (ε, δ)-differential privacy. It bounds what all runs on a set together reveal about one
	// sample; see Config.Budgets. It must be above 0.
	Epsilon float64
	// Delta is the δ of that guarantee. It should be less than one over the number of samples. The default is 1e-5.
	Delta float64
	// Clip is the largest norm of one sample's gradient. Larger gradients are scaled down to it. It must be above 0.
	Clip float64

	// Epochs is the length of the whole run, over which the budget is spread. If both Epochs and Steps are 0, they are
	// taken from the Samples. A program that calls Shards more than once must therefore set one of them.
	Epochs int
	// Steps is that length in steps. If both are set, the shorter length applies.
	Steps uint64
}

// PrivacySpent is how much of its budget a set has spent, in all runs.
type PrivacySpent struct {
	// Epsilon is the ε that has been spent so far.
	Epsilon float64 `json:"epsilon"`
	// Budget is the limit, Privacy.Epsilon.
	Budget float64 `json:"budget"`
	// Delta is the δ at which Epsilon holds.
	Delta float64 `json:"delta"`
	// Unverified is set if, in any run on the set, a script's samples could not be followed to its loss. Epsilon then
	// holds only if that script has kept the samples apart.
	Unverified bool `json:"unverified,omitempty"`
}

// String formats p with Epsilon rounded up, as in "ε = 0.731 of 1 at δ = 1e-05".
func (p PrivacySpent) String() string {
	text := fmt.Sprintf("ε = %.3f of %v at δ = %v", math.Ceil(1000*p.Epsilon)/1000, p.Budget, p.Delta)
	if p.Unverified {
		text += " (not verified)"
	}
	return text
}

// AutoLocal, as Samples.Local, lets the peers choose the number of local steps from round to round: the
// smallest for which reducing takes about a twentieth of the time spent computing.
const AutoLocal = sampler.AutoLocal

// Weights are the contributions to a step, in full passes: samples divided by Samples.Shard. In a loop
// without Shards every peer has weight 1.
type Weights struct {
	// Mine is the size of this peer's contribution. It is 0 if the peer has no samples in the step.
	Mine float64

	// Total is the sum of Mine over all peers.
	Total float64

	// Whole tells a program that has called Group.Carries to send everything that it holds back, such as
	// residuals. It is set on all peers in the same step.
	Whole bool

	// Short is set, on all peers and only in Commit, if the step is a round of local steps that a join or drain has
	// cut short.
	Short bool
}

// A Shard is the input of one pass.
type Shard struct {
	// Epoch is the number of the current epoch, counted from 0.
	Epoch int

	// Step is the number of steps that were committed before this one.
	Step uint64

	// Samples are the indices of the samples in this pass, at most Rows of them. It may be empty if the step has fewer
	// shards than there are peers.
	Samples []int

	// Last reports whether this is the peer's last pass in the step.
	Last bool

	// Rows is the number of samples that a graph needs room for: the size of this peer's largest pass in a
	// full step, as long as the group and its shares do not change. Without Samples.Rows it is always
	// Samples.Shard.
	Rows int
}

// A Set is one of the named data sets of a run; see Samples.Set.
type Set struct {
	// Name is the Samples.Set of the peers that hold the set.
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

// A Summand is for adapters: it is the result of one batch in SumNamed, or the total over all batches.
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
