package sampler

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// This file is the sampler's saved state: which samples of the epoch the committed steps have used, and so
// which the next step gets. It counts positions, which are indices into the epoch's shuffled order. With local
// steps, one step of the group is a round of several batches.

// Samples is elastic.Samples, which describes the fields.
type Samples struct {
	Count, Batch, Shard, Epochs int
	Steps, Seed                 uint64
	Scale                       bool
	Local                       int     `json:",omitempty"`
	Rows                        int     `json:"-"`
	Set                         string  `json:",omitempty"`
	Private                     Privacy `json:",omitzero"`
}

// Common returns the Samples without what may differ between the peers of a run.
func (s Samples) Common() Samples {
	s.Rows = 0
	if s.Set != "" {
		s.Set, s.Count = AnySet, 0
	}
	return s
}

// AutoLocal, as Samples.Local, lets the peers choose the number of local steps from round to round.
const AutoLocal = -1

const (
	MinLocal = 10 // MinLocal and MaxLocal bound the choice of AutoLocal
	MaxLocal = 500

	minRounds    = 80       // least rounds in a run: the outer momentum needs that many
	blockSamples = 16 << 10 // see interleave
)

// Validate returns an error for the first field that is out of range.
func (s Samples) Validate() error {
	if s.Set != "" {
		if err := CheckName(s.Set); err != nil {
			return err
		}
	}

	switch {
	case s.Count < Stream, s.Count < 1 && s.Set == "":
		return fmt.Errorf("elastic: a data set of %d samples is invalid: Samples.Count must be at least 1", s.Count)
	case s.Batch < 1:
		return fmt.Errorf("elastic: a batch of %d samples is invalid: the global batch size must be at least 1", s.Batch)
	case s.Shard < 1 || s.Shard > s.Batch:
		return fmt.Errorf("elastic: a shard of %d samples in a batch of %d is invalid: Samples.Shard must be between 1 and the global batch size", s.Shard, s.Batch)
	case s.Epochs < 0:
		return fmt.Errorf("elastic: cannot train for %d epochs: Samples.Epochs must not be negative", s.Epochs)
	case s.Local < AutoLocal:
		return fmt.Errorf("elastic: cannot take %d local steps in a round: check Samples.Local", s.Local)
	case s.Rows != 0 && s.Rows < s.Shard:
		return fmt.Errorf("elastic: passes of at most %d samples cannot hold shards of %d: Samples.Rows must be at least Samples.Shard", s.Rows, s.Shard)
	}
	return nil
}

// End formats the limits at which the run ends, for messages.
func (s Samples) End() string {
	var ends []string
	if s.Epochs > 0 {
		ends = append(ends, fmt.Sprintf("Epochs: %d", s.Epochs))
	}
	if s.Steps > 0 {
		ends = append(ends, fmt.Sprintf("Steps: %d", s.Steps))
	}
	return strings.Join(ends, ", ")
}

// A State is saved with the model. It depends only on its history, so peers that have committed the same steps
// hold equal States.
type State struct {
	Samples Samples
	Epoch   int   // complete epochs before this step
	Cursor  int   // positions from here on have not been in any step
	Back    []int // positions below Cursor that no committed step has used, ascending

	Own  uint64 `json:",omitempty"` // local steps so far minus steps of the group, modulo 2⁶⁴
	Part int    `json:",omitempty"` // samples of a local step that was incomplete when its round ended
	Long int    `json:",omitempty"` // with AutoLocal: the round length that the peers have chosen

	Shares []int `json:",omitempty"` // of the last step, by rank: see Parts; nil: even

	// Largest is the number of rows in the last step, with Rule.LearnsBatch. It then replaces Samples.Batch.
	Largest int `json:",omitempty"`

	// Sets are the named sets. With these, Cursor is the progress of their Layout, and Back has positions in it.
	Sets Layout `json:",omitempty"`
	// Joined are the sets that have come since the last step. The next step saves them, so that peers which have
	// committed the same steps always hold equal States.
	Joined Layout `json:"-"`
	// PrivateSteps counts, for each set, the steps and local steps in which its samples were drawn.
	PrivateSteps map[string]int64 `json:",omitempty"`

	peers int    // among which the step in progress was divided; for Samples.Scale
	steps uint64 // steps of the group before the step in progress; for Samples.Local
}

// Validate checks a State that came from another peer.
func (st *State) Validate() error {
	if err := st.Samples.Validate(); err != nil {
		return err
	}
	if err := st.Sets.Validate(); err != nil {
		return err
	}
	if st.Long < 0 || st.Long > MaxLocal {
		return fmt.Errorf("elastic: the saved progress is invalid: it has rounds of %d local steps", st.Long)
	}
	if st.Part < 0 || st.Part > st.Count() {
		return fmt.Errorf("elastic: the saved progress is invalid: it has %d samples of a step", st.Part)
	}
	if st.Largest < 0 || st.Largest > math.MaxInt32 {
		return fmt.Errorf("elastic: the saved progress is invalid: it has steps of %d rows", st.Largest)
	}
	if err := ValidWeights(st.Shares); err != nil {
		return fmt.Errorf("elastic: the saved progress has invalid values for the peers' shares of a batch: %w", err)
	}
	if st.Epoch < 0 || st.Cursor < 0 || st.Cursor > st.Count() {
		return fmt.Errorf("elastic: the saved progress is out of range: epoch %d, position %d of %d", st.Epoch, st.Cursor, st.Count())
	}
	last, end := -1, st.Cursor
	if st.Samples.Set != "" {
		end = st.Count()
	}
	for _, p := range st.Back {
		if p <= last || p >= end {
			return fmt.Errorf("elastic: the saved progress lists position %d as returned, but it must be above %d and below %d", p, last, end)
		}
		last = p
	}
	return nil
}

// BatchSize returns the samples of all peers in one step, or in one local step.
func (st *State) BatchSize() int {
	if st.Largest > 0 {
		return st.Largest
	}
	if st.Samples.Scale {
		return st.Samples.Batch * max(st.peers, 1)
	}
	return st.Samples.Batch
}

// RoundLength returns the number of local steps in a full round.
func (st *State) RoundLength() int {
	s := st.Samples
	if s.Local != AutoLocal {
		return s.Local
	}
	if s.Set != "" { // sets that differ drift apart in long rounds
		return MinLocal
	}
	most := MaxLocal
	if s.Steps > 0 {
		most = int(min(MaxLocal, s.Steps/minRounds))
	}
	if s.Epochs > 0 {
		most = min(most, s.Epochs*(s.Count/st.BatchSize())/minRounds)
	}
	return max(min(st.Long, most), MinLocal)
}

// left returns the number of positions of the epoch that no committed step has used.
func (st *State) left() int { return len(st.Back) + st.Count() - st.Cursor }

// Size returns how many samples the step in progress has.
func (st *State) Size() int {
	s, left := st.Samples, st.left()
	local := uint64(min(max(st.RoundLength(), 1), left/st.BatchSize()+1)) // no round is longer than the epoch
	if s.Steps > 0 {
		local = min(local, s.Steps-(st.steps+st.Own)%s.Steps)
	}
	return min(max(int(local)*st.BatchSize()-st.Part, 1), left)
}

// Local returns how many steps each peer takes in the step in progress.
func (st *State) Local() int {
	return max(roundUp(st.Part+st.Size(), st.BatchSize())/st.BatchSize(), 1)
}

// count returns the number of complete local steps in a round that consumed this many samples, and the samples
// that count towards the next local step: a round may be cut short, or a peer may die with its part. The
// remainder at the end of an epoch counts as a full step.
func (st *State) count(consumed int) (steps uint64, part int) {
	if st.RoundLength() <= 1 {
		return 1, 0
	}
	each, all := st.BatchSize(), st.Part+consumed
	if consumed == st.left() {
		return uint64(roundUp(all, each) / each), 0
	}
	return uint64(all / each), all % each
}

// batch returns the positions of the next step: first what earlier steps left
// over, then new ones. The last batch of an epoch is shorter; nothing is padded.
func (st *State) batch() []int {
	n := st.Size()
	b := slices.Clone(st.Back[:min(n, len(st.Back))])
	if st.Samples.Set != "" {
		b = append(b, st.Layout().In(st.Epoch).Between(st.Cursor, st.Cursor+n-len(b))...)
		slices.Sort(b)
		return b
	}
	for p := st.Cursor; len(b) < n; p++ {
		b = append(b, p)
	}
	return b
}

// commit records that the next step has consumed these positions of its batch. The others go into Back, from
// which the following step takes first.
func (st *State) commit(consumed []int) {
	batch := st.batch()
	steps, part := st.count(len(consumed))
	st.Own, st.Part = st.Own+steps-1, part
	old := min(len(batch), len(st.Back))
	st.Cursor += len(batch) - old
	var missed []int
	if !slices.Equal(batch, consumed) { // rare
		missed = without(batch, [][]int{consumed})
	}
	st.Back = append(missed, st.Back[old:]...)
	slices.Sort(st.Back)
	for st.Samples.Set == "" && len(st.Back) > 0 && st.Back[len(st.Back)-1] == st.Cursor-1 { // move the cursor back instead: a long round may have been cut short
		st.Back, st.Cursor = st.Back[:len(st.Back)-1], st.Cursor-1
	}
	if len(st.Back) > 0 {
		return
	}
	st.Back = nil // nil and empty must save to the same bytes
	if st.Cursor == st.Count() {
		st.Epoch, st.Cursor = st.Epoch+1, 0
	}
}

// done reports whether call number call of Shards has ended. Each call lasts for Samples.Epochs or Steps.
func (st *State) done(steps uint64, call int) bool {
	return st.Samples.Epochs > 0 && st.Epoch >= st.Samples.Epochs*call ||
		st.Samples.Steps > 0 && steps+st.Own >= st.Samples.Steps*uint64(call)
}

// last reports whether a call of Shards ends with the step in progress, if that consumes this many samples.
func (st *State) last(consumed int, endsEpoch bool, call int) bool {
	s := st.Samples
	steps, _ := st.count(consumed)
	return s.Epochs > 0 && st.Epoch+1 >= s.Epochs*call && endsEpoch ||
		s.Steps > 0 && st.steps+st.Own+steps >= s.Steps*uint64(call)
}

// without returns the positions of batch that are in none of the parts.
func without(batch []int, parts [][]int) []int {
	held := slices.Concat(parts...)
	slices.Sort(held)
	return slices.DeleteFunc(slices.Clone(batch), func(p int) bool {
		for len(held) > 0 && held[0] < p {
			held = held[1:]
		}
		return len(held) > 0 && held[0] == p
	})
}
