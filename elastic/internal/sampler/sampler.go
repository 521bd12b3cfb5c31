// Package sampler decides which samples a step has, which of them each peer computes, and in which passes.
// It does no I/O: peers that give it the same input get the same result. Package elastic calls Take at the
// start of a step, Pass for each pass, Commit at the end, and Reassign when the peers have changed.
//
// A position is an index into the shuffled order of an epoch. A part is the positions of one peer in a step.
// A shard is Samples.Shard samples. A round is a step of the group in which each peer takes several local steps.
//
//	state.go    which samples the committed steps have used
//	sampler.go  the step in progress: the part of each peer, and the passes of this one
//	parts.go    how large each part is
//	order.go    the random order of an epoch
//	guided.go   steps whose batches the program chooses
//	sets.go     named sets, which only some peers hold; layout.go numbers their positions
//	streams.go  sets of unknown size
//	private.go  samples that are drawn in secret
package sampler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/internal/shares"
	"github.com/ringrun/ringrun/ring"
)

// A Sampler is the progress of training, and this peer's part in the next step.
type Sampler struct {
	Steps uint64 // committed since the run began
	State *State // which samples they have used; nil when the program chooses its samples itself
	Parts Parts  // how the next steps are divided
	Next  Step   // the step that is not committed yet
	Flush Flush
	Rule  Rule

	Call  int // the call of Shards that the group is in, from 1 on
	Calls int // how often this program has called Shards

	// Local is the set of this peer. It has no name in a run whose peers all hold the same data.
	Local Set

	holders   map[string][]int // ranks, by the name of their set
	mostRows  int              // see sizeOfSetSteps
	streamEnd int              // see StreamEnd

	rows   int // Samples.Rows
	absent int // rank + 1 of a peer that gets no samples; 0: none
}

// A Rule holds the options that a program has set for all of its steps.
type Rule struct {
	NoShards    bool // parts of a step need not be whole shards: the program has set no Shard
	EqualPasses bool // all peers take equally many passes
	Restart     bool // all peers restart an interrupted step
	Local       bool // the program can take local steps
	Probe       bool // split the single pass of the first steps in two; see elastic.CutPasses
	Guided      bool // the program chooses the batch of each step; see guided.go
	LearnsBatch bool // with Guided: only the steps show the rows of a batch; see State.Largest
	LocalSteps  int  // length of the next rounds, as the peers agreed; 0: unchanged

	// Poisson returns each number below count with a probability; see private.go.
	Poisson func(count int, rate float64) []int
}

// Flush tracks whole steps: those in which the peers send everything that they carry, such as residuals.
type Flush struct {
	Carries bool   // the program carries something from step to step
	Asked   bool   // this peer wants a whole step
	Done    bool   // the last step was whole
	Next    uint64 // the number of the next whole step, as the peers agreed
}

// Settled reports whether no peer carries anything outside the state, such as residuals.
func (s *Sampler) Settled() bool { return s.Flush.Done || !s.Flush.Carries }

// AskWhole requests a whole step in this peer's next report.
func (s *Sampler) AskWhole() { s.Flush.Asked = true }

// WasWhole reports whether the last step was whole. It is always false unless Flush.Carries is set.
func (s *Sampler) WasWhole() bool { return s.Flush.Done }

// Settle makes the next step whole. All peers must call it for the same step.
func (s *Sampler) Settle() { s.Flush.Next = s.Steps + 1 }

// A Step is the division of one step among the peers, and this peer's progress in it.
type Step struct {
	Assigned bool      // the fields below are valid
	Taken    bool      // this peer computes its part, or has the gradient
	Begun    time.Time // when it started computing; zero if that was before the view changed
	Short    bool      // this peer has cut the round short, and the others do not know yet
	Parts    [][]int   // positions that each peer contributes, by rank
	Mine     []int     // this peer's part
	All      []int     // all parts, one after the other
	Weights  Weights
	Guided   Batch // with Rule.Guided
	Rows     int   // with Rule.LearnsBatch

	Dropped bool    // see Sampler.Drop
	Missed  [][]int // after Commit: the positions that each set has missed
	ends    []int64 // see TakeEnds
	drawn   []int   // with Samples.Private: the samples, which the passes index in place of Mine

	passes []pass // in which this peer computes its part
	made   int    // how many of them have begun
	probes bool   // the first pass was shortened by Rule.Probe
	rows   int    // positions that this peer would have in a full batch
}

// A pass is a range of Step.Mine that is computed at once.
type pass struct {
	lo, hi int
	own    int // samples in the local step that ends with this pass; 0: none ends
}

// Weights is elastic.Weights, which describes the fields.
type Weights struct {
	Mine, Total  float64
	Whole, Short bool
}

// A Shard is elastic.Shard, which describes the fields.
type Shard struct {
	Epoch   int
	Step    uint64
	Samples []int
	Last    bool
	Rows    int
}

// Begin starts a call of Shards. Later calls must have the same Samples.
func (s *Sampler) Begin(what Samples) error {
	if err := s.Name(what); err != nil {
		return err
	}
	s.rows = what.Rows
	what = what.Common()
	if s.State == nil {
		s.State, s.Call = &State{Samples: what}, 1
	}
	if what != s.State.Samples {
		return fmt.Errorf("elastic: Shards is called again with other samples, %+v after %+v: Epochs and Steps apply to each call separately, but the other values shown must stay the same", what, s.State.Samples)
	}
	s.Calls++
	return nil
}

// Done reports whether the group has committed all steps of its current call of Shards. It is always false
// in a loop without Shards.
func (s *Sampler) Done() bool {
	return s.State != nil && !s.Rule.Guided && s.State.done(s.Steps, s.Call)
}

// Take begins this peer's part of the next step.
func (s *Sampler) Take(rank, peers int) {
	if s.Next.Assigned {
		s.Next = s.step(s.Next.Parts, rank) // Begin may have changed the size of passes since
	} else if s.HasSets() {
		s.Shares(peers)
		s.Next = s.step(s.assignBySets(make([]Peer, peers)), rank)
	} else {
		s.State.peers, s.State.steps = peers, s.Steps
		s.Parts.applySchedule(s.State, peers)
		weights := s.Parts.Weights(peers)
		if s.absent > 0 {
			weights = slices.Clone(weights)
			weights[s.absent-1] = 0
		}
		parts := assign(s.State.batch(), s.unit(), weights)
		if s.State.RoundLength() > 1 {
			parts = interleave(parts, s.unit())
		}
		s.Next = s.step(parts, rank)
	}
	s.Next.Taken = true
	s.streamEnd = 0
	if s.IsPrivate() {
		s.drawPasses(rank)
	}
}

// interleave spreads the parts of a long round over blocks, so that a round which is cut short leaves its
// unused positions at the end, and not at the end of each part.
func interleave(parts [][]int, unit int) [][]int {
	all := slices.Concat(parts...)
	blocks := len(all) / blockSamples
	if blocks < 2 {
		return parts
	}
	out, at := make([][]int, len(parts)), 0
	for b := range blocks {
		for r, part := range parts {
			lo, hi := ring.Chunk(roundUp(len(part), unit)/unit, blocks, b)
			end := at + min(hi*unit, len(part)) - min(lo*unit, len(part))
			out[r], at = append(out[r], all[at:end]...), end
		}
	}
	return out
}

// step returns the Step in which each rank contributes parts[rank], with the passes of this peer.
func (s *Sampler) step(parts [][]int, rank int) Step {
	n := Step{Assigned: true, Mine: parts[rank], Parts: parts}
	for _, part := range parts {
		n.All = append(n.All, part...)
	}
	shard, peers, own := s.State.Samples.Shard, len(parts), 1
	n.Weights = Weights{Mine: float64(len(n.Mine)) / float64(shard), Total: float64(len(n.All)) / float64(shard)}
	n.rows = Cut(s.State.BatchSize(), s.unit(), s.Parts.Weights(peers))[rank]
	if s.HasSets() {
		own, n.rows = s.sizeOfSetSteps(len(n.Mine))
	} else if s.State.RoundLength() > 1 { // a faster peer takes more local steps, not larger ones
		n.rows = Cut(s.State.BatchSize(), s.unit(), shares.Even(peers))[0]
		own = (2*s.State.Local()*len(n.Mine)*peers/max(len(n.All), 1) + 1) / 2 // rounded
		own = max(own, roundUp(len(n.Mine), n.rows)/n.rows, 1)
	}
	n.passes, n.probes = s.passes(len(n.Mine), own)
	for s.Rule.EqualPasses && len(n.passes) < maxPasses(parts, shard) {
		n.passes = append(n.passes, pass{lo: len(n.Mine), hi: len(n.Mine)})
	}
	return n
}

// passes divides a part of size samples into own local steps, as evenly as units allow, and these into passes.
// probes is set if Rule.Probe has shortened the first pass.
func (s *Sampler) passes(size, own int) (all []pass, probes bool) {
	unit, most := s.unit(), s.maxPass()
	if s.HasSets() { // a local step of a small set may be less than a shard
		unit = 1
	}
	units := roundUp(size, unit) / unit
	own = min(own, units)
	for i := range own {
		lo, hi := ring.Chunk(units, own, i)
		lo, hi = lo*unit, min(hi*unit, size)
		for at := lo; at < hi; {
			end := min(at+most, hi)
			if at == 0 && end > 3 && s.probes() {
				end, probes = end-end/4, true
			}
			all, at = append(all, pass{lo: at, hi: end}), end
		}
		if s.State.RoundLength() > 1 {
			all[len(all)-1].own = hi - lo
		}
	}
	return all, probes
}

const probeSteps = 64 // see Rule.Probe

// probes reports whether this peer makes two passes of the step, though it could make one.
func (s *Sampler) probes() bool {
	return s.Rule.Probe && s.Steps < probeSteps && s.Rule.NoShards && s.SplitsShards() && s.State.RoundLength() <= 1
}

// maxPasses returns the number of passes of the largest part.
func maxPasses(parts [][]int, shard int) int {
	most := 1
	for _, part := range parts {
		most = max(most, (len(part)+shard-1)/shard)
	}
	return most
}

// unit returns the granularity of parts, in samples: a shard, or 1.
func (s *Sampler) unit() int { return s.Parts.unit(s.State.Samples.Shard) }

// maxPass returns the number of samples in the largest pass.
func (s *Sampler) maxPass() int {
	shard := s.State.Samples.Shard
	if s.Rule.EqualPasses {
		return shard
	}
	return max(shard, s.rows/shard*shard)
}

// SplitsShards reports whether this peer's part of a step need not be whole shards.
func (s *Sampler) SplitsShards() bool {
	return !s.Rule.EqualPasses && (s.Rule.NoShards || s.maxPass() > s.State.Samples.Shard)
}

// Accumulating reports whether this peer has passes left in the step.
func (s *Sampler) Accumulating() bool {
	return s.State != nil && s.Next.Taken && s.Next.made < len(s.Next.passes)
}

// Pass begins the next pass of the step and returns its samples. A peer without samples gets one empty pass.
func (s *Sampler) Pass() Shard {
	n, shard, most := &s.Next, s.State.Samples.Shard, s.maxPass()
	n.made++
	p := n.pass()
	out := Shard{Epoch: s.State.Epoch, Step: s.Steps, Last: !s.Accumulating(), Rows: shard}
	if most > shard {
		out.Rows = min(most, max(n.rows, p.hi-p.lo, 1)) // a graph has at least one row
	}
	if s.IsPrivate() {
		out.Samples = slices.Clone(n.drawn[p.lo:p.hi])
		return out
	}
	out.Samples = s.samplesAt(n.Mine[p.lo:p.hi])
	return out
}

// samplesAt returns what the program gets for some of this peer's positions.
func (s *Sampler) samplesAt(positions []int) (samples []int) {
	first := s.firstPosition()
	isShuffled := s.Local.Count != Stream
	o := newOrder(cmp.Or(s.State.Samples.Count, s.Local.Count), seedOfSet(s.State.Samples.Seed, s.Local.Name), s.State.Epoch)

	for _, position := range positions {
		sample := position - first
		if isShuffled {
			sample = o.at(sample)
		}
		samples = append(samples, sample)
	}
	return samples
}

// pass returns the current pass: the one that has begun last.
func (n *Step) pass() pass {
	if n.made == 0 || n.made > len(n.passes) {
		return pass{}
	}
	return n.passes[n.made-1]
}

// InPass returns the number of samples in the current pass.
func (n *Step) InPass() int { p := n.pass(); return p.hi - p.lo }

// Probes reports whether the step has begun and Rule.Probe has shortened its first pass.
func (n *Step) Probes() bool { return n.probes && n.made > 0 }

// Spent returns how long this peer has worked on the step; 0: unknown.
func (n *Step) Spent() time.Duration {
	if n.Begun.IsZero() {
		return 0
	}
	return time.Since(n.Begun)
}

// Left estimates from the passes so far how much longer the step takes. ok is false before the first pass.
func (n *Step) Left() (left time.Duration, ok bool) {
	made := n.pass().hi
	if made == 0 {
		return 0, false
	}
	return n.Spent() / time.Duration(made) * time.Duration(len(n.Mine)-made), true
}

// CutShort drops the passes after the local step that the next pass belongs to.
func (n *Step) CutShort() {
	for i := n.made; i < len(n.passes)-1; i++ {
		if n.passes[i].own > 0 {
			n.Mine, n.passes, n.Short = n.Mine[:n.passes[i].hi], n.passes[:i+1], true
			return
		}
	}
}

// InRound reports whether the step in progress is a round that CutShort can end.
func (s *Sampler) InRound() bool {
	return s.State != nil && s.State.RoundLength() > 1 && !s.Rule.Guided && !s.Rule.EqualPasses && !s.IsPrivate()
}

// Own returns the size of the local step that ends with the last pass, in shards; 0: none ends.
func (s *Sampler) Own() float64 {
	if s.State == nil || !s.Next.Taken {
		return 0
	}
	return float64(s.Next.pass().own) / float64(s.State.Samples.Shard)
}

// Weights returns the weights of the step, and whether this peer has taken its part.
func (s *Sampler) Weights(peers int) (w Weights, ok bool) {
	n := s.Next
	if !n.Assigned {
		n = Even(peers)
		n.Taken = false
	}
	n.Weights.Whole = s.Whole()
	return n.Weights, n.Taken || s.State == nil
}

// Whole reports whether the next step is whole; see Flush. All peers get the same answer.
func (s *Sampler) Whole() bool {
	if s.Rule.Guided {
		return s.Flush.Carries && (s.Flush.Next == s.Steps+1 || s.Next.Weights.Whole)
	}
	return s.Flush.Carries && (s.Flush.Next == s.Steps+1 || s.State != nil && s.endsCall())
}

// endsCall reports whether the current call of Shards ends with the step in progress.
func (s *Sampler) endsCall() bool {
	positions, endsEpoch := s.settled()
	return s.State.last(len(positions), endsEpoch, s.Call)
}

// Even returns the Step of a loop without Shards, in which every peer has weight 1.
func Even(peers int) Step {
	return Step{Assigned: true, Taken: true, Weights: Weights{Mine: 1, Total: float64(peers)}}
}

// Without removes the part of another peer from the step in progress, and gives that peer no samples until
// IncludeAll or Reassign.
func (s *Sampler) Without(late, rank int) {
	was, parts := s.Next, slices.Clone(s.Next.Parts)
	parts[late] = nil
	s.Next = s.step(parts, rank)
	s.Next.keepProgress(was)
	s.absent = late + 1
}

// keepProgress copies how far this peer has come with its passes.
func (n *Step) keepProgress(was Step) {
	n.Taken, n.passes, n.made, n.probes, n.rows = was.Taken, was.passes, was.made, false, was.rows
}

// Absent returns the rank that Without removed, or -1.
func (s *Sampler) Absent() int { return s.absent - 1 }

// IncludeAll undoes Without for the next steps.
func (s *Sampler) IncludeAll() { s.absent = 0 }

// A Peer is what Reassign needs to know about one peer.
type Peer struct {
	HasGradient  bool  // its gradient counts
	Positions    []int // of the samples in that gradient
	AssignedTo   int   // among how many peers that step was divided
	SplitsShards bool  // see Sampler.SplitsShards
	ShardTime    int64 // its recent ns per shard; 0: unknown
}

// Reassign divides the next step after the peers have made their states equal. again is true if the view
// has not changed.
func (s *Sampler) Reassign(all []Peer, rank int, again bool) {
	s.Flush.Next, s.Rule.LocalSteps = 0, 0 // newcomers do not know these
	if s.State == nil {
		s.Next = Even(len(all))
		s.Next.Taken = all[rank].HasGradient
		return
	}
	s.State.peers, s.State.steps = assignedTo(all), s.Steps
	if s.absent = 0; again {
		s.Parts.refresh(all, s.State)
	} else {
		s.Parts.begin(all, s.State)
	}
	if s.Rule.Guided {
		s.Next.Taken = all[rank].HasGradient
		return
	}
	parts, restart := s.redivide(all)
	if restart {
		s.Next = Step{}
		return
	}
	was := s.Next
	if s.Next = s.step(parts, rank); all[rank].HasGradient {
		s.Next.Taken = true
		s.Next.passes, s.Next.made, s.Next.probes = was.passes, was.made, false
	}
}

// redivide returns the parts of the next step in a new view; see reassign.
func (s *Sampler) redivide(all []Peer) (parts [][]int, restart bool) {
	if s.HasSets() {
		s.mostRows = 0
		return s.assignBySets(all), false
	}

	batch := s.State.batch()
	if s.State.RoundLength() > 1 && anyGradient(all) {
		batch = nil // assign nothing new, or the peers that are done would wait a whole round for the others
	}
	return reassign(all, batch, s.unit(), s.Parts.Weights(len(all)))
}

// reassign returns the parts of the next step. A peer that has a gradient keeps its part, and the others
// divide the rest of the batch. If all have one, the part of a lost peer is left for the step after. If the
// step would be empty, restart is set.
func reassign(all []Peer, batch []int, unit int, weights []int) (parts [][]int, restart bool) {
	parts = make([][]int, len(all))
	var free, among []int
	held := 0
	for r, p := range all {
		if p.HasGradient {
			parts[r] = p.Positions
			held += len(p.Positions)
		} else {
			free, among = append(free, r), append(among, weights[r])
		}
	}
	if len(free) == 0 && held == 0 {
		return nil, true
	}
	if len(free) > 0 {
		for i, part := range assign(without(batch, parts), unit, among) {
			parts[free[i]] = part
		}
	}
	return parts, false
}

// anyGradient reports whether a peer has a gradient of at least one sample.
func anyGradient(all []Peer) bool {
	return slices.ContainsFunc(all, func(p Peer) bool { return p.HasGradient && len(p.Positions) > 0 })
}

// assignedTo returns among how many peers the step in progress was divided, or else their number now: a step
// that was begun keeps its size.
func assignedTo(all []Peer) int {
	if i := slices.IndexFunc(all, func(p Peer) bool { return p.HasGradient }); i >= 0 {
		return all[i].AssignedTo
	}
	return len(all)
}

// AssignedTo returns among how many peers the next step was divided.
func (st *State) AssignedTo() int { return st.peers }

// Commit counts the step as done. It returns the step, its epoch (walk), and its number of local steps (own).
func (s *Sampler) Commit() (done Step, walk, own int) {
	s.Flush.Done = s.Whole()
	s.Flush.Asked = s.Flush.Asked && !s.Flush.Done
	s.Steps++
	own = 1
	if s.HasSets() {
		s.commitSets()
	}
	if st := s.State; s.Rule.Guided {
		walk = st.follow(s.Next.Guided)
		own = max(s.Next.Guided.Steps, 1)
		st.Own += uint64(own - 1)
		if s.Rule.LearnsBatch {
			st.Largest = s.Next.Rows
		}
		st.Shares = s.Parts.Uneven()
		st.Long = cmp.Or(s.Rule.LocalSteps, st.Long)
	} else if st != nil {
		settled, endsEpoch := s.settled()
		steps, _ := st.count(len(settled))
		walk, own = st.Epoch, int(steps)
		st.commit(settled)
		if endsEpoch && st.Sets.Streams() {
			st.Epoch, st.Cursor, st.Part = walk+1, 0, 0
		}
		st.Shares = s.Parts.Uneven()
		st.Long = cmp.Or(s.Rule.LocalSteps, st.Long)
	}
	s.Rule.LocalSteps = 0
	done, s.Next = s.Next, Step{}
	return done, walk, own
}

// Upcoming predicts this peer's next passes, with at least n samples together.
func (s *Sampler) Upcoming(rank, peers, n int) (next [][]int) {
	c, state := *s, *s.State // simulate the steps on copies
	c.State = &state
	for idle := 0; idle < 2; idle++ { // steps without a part for this peer: the last of an epoch may be one
		for c.Accumulating() {
			samples := c.Pass().Samples
			if next, n = append(next, samples), n-len(samples); n <= 0 {
				return next
			}
			idle = 0
		}
		if c.IsPrivate() { // the next step is not drawn yet
			break
		}
		if c.Next.Taken {
			c.Commit()
		}
		if c.Done() {
			break
		}
		c.Take(rank, peers)
	}
	return next
}

func roundUp(n, to int) int { return (n + to - 1) / to * to }
