package batches

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// A divided pass is right only if all peers have the same inputs and the same weights. So hashes of these travel with its
// gradients, and it is delivered only if they agree. Otherwise the peers that differ leave the run, and the others repeat the
// pass. Large tensors are sampled, except in a thorough step, and where each peer uses them as a factor.
//
// That is how a newcomer is found whose program has not kept a counter or a cursor: its inputs, its learning rate, or after one
// step its weights are not those of the others.

// comparison is what a peer remembers between the steps.
type comparison struct {
	// comm is the communicator of the last step that has begun with equal states.
	comm *allreduce.Comm
	// ignoresModels is set while peers that have begun together have other weights, which elastic.Check deals with.
	ignoresModels bool
	// hasRepeated is set after the first repeated exchange.
	hasRepeated bool
}

// begin is called before a step, and reports whether that is thorough.
func (c *comparison) begin(turn elastic.Turn, beginsCall bool, solvers *solvers) bool {
	if turn.IsRepeated || (turn.Comm == c.comm && !beginsCall) {
		return false
	}

	c.comm, c.ignoresModels = turn.Comm, false
	for _, s := range solvers.all {
		s.compared = s.inner.Tuning.Values()
	}
	return true
}

// largeInput is the size from which an input is sampled.
const largeInput = 64 << 10

// hashInputs returns a hash for each of m.others.
func (m *machine) hashInputs() []uint64 {
	hashes := make([]uint64, len(m.others))
	for i, in := range m.others {
		value := in.node.Value()
		switch size := sizeOf(in.node.Dtype(), in.node.Shape()); {
		case m.ring.RandomInputs:
		case size <= largeInput:
			hashes[i] = xxh3.Hash(bytesOf(value))
		default: // a view with gaps has no memory to sample, and may be a whole data set
			hashes[i] = sampleOf(memoryOf(value), sampleWindows, 0)
		}
	}
	return hashes
}

// findings are what a peer has at an exchange.
type findings struct {
	// Inputs has a hash of each, by its description. Options has those of the solvers that have changed.
	Inputs  map[string]uint64
	Options map[string]string
	Weights uint64
	// Since is the step at which the process has begun.
	Since uint64
}

// eachInput calls f for the inputs of a pass. Without a pass there is only the place in the program.
func (s *step) eachInput(p *pass, f func(key string, hash uint64)) {
	r := s.call.ring
	f(placeKey, mix(uint64(r.calls), uint64(s.batch), uint64(s.exchanges)))
	if p == nil && s.call.round != nil { // its passes have compared nothing
		for _, key := range slices.Sorted(maps.Keys(s.inputs)) {
			f(key, s.inputs[key])
		}
	}
	if p == nil || r.RandomInputs {
		return
	}

	f(graphKey, p.machine.Fingerprint())
	for i, in := range p.machine.others {
		hash := p.inputs[i]
		if s.isThorough && sizeOf(in.node.Dtype(), in.node.Shape()) > largeInput {
			hash = xxh3.Hash(bytesOf(in.node.Value()))
		}
		f(in.key, hash+p.part.Digest(in.node))
	}
}

// These keys of findings.Inputs are no variables.
const (
	placeKey = "the number of passes so far"
	graphKey = "the graph, with its constants and slices,"
)

// hashWeights samples other elements in each step, so that a difference in a few of them is found in time.
func (s *step) hashWeights(p *pass) (hash uint64) {
	r := s.call.ring
	shift := r.group.Steps()
	switch {
	case s.isUndivided, s.call.round != nil:
	case p == nil:
		r.state.variables.trained(func(_ *variable, memory []byte) { hash += sampleOf(memory, weightWindows, shift) })
	default:
		for _, node := range p.machine.weightNodes {
			hash += sampleOf(memoryOf(node.Value()), weightWindows, shift)
		}
	}
	return hash
}

const weightWindows = 4

// ballotLength is the number of hashes that the peers add up: one of the inputs, and one of the options and the weights.
const ballotLength = 2

// ballot returns this peer's hashes. p is nil at the end of a step. They are short enough for a float64 to hold their sum exactly.
func (s *step) ballot(p *pass) []float64 {
	r := s.call.ring
	var inputs, model uint64
	s.eachInput(p, func(_ string, hash uint64) { inputs = mix(inputs, hash) })

	if !r.peers.ignoresModels && !r.isBlind() {
		model = s.hashWeights(p)
		for id, options := range r.state.solvers.changedOptions() {
			model += xxh3.HashString(id + options)
		}
	}

	const bits = 36
	s.cast = []float64{float64(inputs >> (64 - bits)), float64(mix(model) >> (64 - bits))}
	return s.cast
}

// compareAtEnd compares the peers after a step in which no pass has done so, and after a thorough one, whose update may be a
// newcomer's first.
func (s *step) compareAtEnd() error {
	r := s.call.ring
	if s.exchanges > 0 && !s.isThorough && !s.isUndivided {
		return nil
	}

	at := s.place(0)
	if s.call.round == nil {
		at.Exchange = lastExchange - 1
	}
	return s.exchange(at, func(turn elastic.Turn) error {
		if turn.IsRepeated {
			return nil
		}

		sums := make([]float64, ballotLength)
		err := r.lockstep.Reduce(r.ctx, false, func(comm *allreduce.Comm) error {
			if comm.Size() == 1 {
				return nil
			}
			copy(sums, s.ballot(nil))
			return comm.AllReduce(r.ctx, allreduce.Of(sums), allreduce.Sum)
		})
		if err != nil || turn.Comm.Size() == 1 {
			return err
		}
		return s.judge(turn, nil, sums)
	})
}

var errPeersDiffer = errors.New("bridge: some peers have left, because their programs differ")

// judge takes the sums of the ballots. It returns a refusal if this peer must leave, and breaks the ring if another must.
func (s *step) judge(turn elastic.Turn, p *pass, sums []float64) error {
	r := s.call.ring
	peers := float64(turn.Comm.Size())
	if sums[0] == peers*s.cast[0] && sums[1] == peers*s.cast[1] {
		return nil
	}

	all, err := s.gatherFindings(turn.Comm, p)
	if err != nil {
		return err
	}

	// A model of its own is a fault only in a process that has begun later than the others.
	eldest := slices.MinFunc(all, func(a, b findings) int { return cmp.Compare(a.Since, b.Since) }).Since
	isAlike := func(a, b findings) bool { return a.Weights == b.Weights && maps.Equal(a.Options, b.Options) }
	kinds := make([]int, len(all))
	for rank, own := range all {
		isLikeElder := slices.ContainsFunc(all, func(f findings) bool { return f.Since == eldest && isAlike(f, own) })
		kinds[rank] = slices.IndexFunc(all, func(f findings) bool { return maps.Equal(f.Inputs, own.Inputs) })
		if !isLikeElder {
			kinds[rank] = len(all) + rank
		}
	}
	if slices.Min(kinds) == slices.Max(kinds) {
		r.peers.ignoresModels = true
		return nil
	}

	rank, prevailing, outcome := r.guide.Judge(kinds)
	if prevailing < 0 || kinds[rank] != kinds[prevailing] {
		other := prevailing
		if other < 0 {
			other = slices.IndexFunc(kinds, func(kind int) bool { return kind != kinds[rank] })
		}
		return s.refuseDifference(all[rank], all[other], r.guide.ExplainRounding(kinds))
	}

	if rank == prevailing {
		leaver := slices.IndexFunc(kinds, func(kind int) bool { return kind != kinds[rank] })
		r.group.Warn(fmt.Sprintf("%v. %s", s.refuseDifference(all[leaver], all[rank], r.guide.ExplainRounding(kinds)), outcome))
	}
	turn.Comm.Abort(errPeersDiffer)
	return errPeersDiffer
}

func (s *step) gatherFindings(comm *allreduce.Comm, p *pass) ([]findings, error) {
	r := s.call.ring
	own := findings{Inputs: map[string]uint64{}, Since: r.admission.firstStep}
	s.eachInput(p, func(key string, hash uint64) { own.Inputs[key] = hash })
	if !r.peers.ignoresModels && !r.isBlind() {
		own.Options, own.Weights = r.state.solvers.changedOptions(), s.hashWeights(p)
	}
	encoded, err := json.Marshal(own)
	if err != nil {
		return nil, err
	}

	blobs, err := comm.Gather(r.ctx, encoded)
	if err != nil {
		return nil, err
	}
	// No peer may leave before all have the result. If the barrier fails because one has left, that is so.
	_ = comm.Barrier(r.ctx)

	all := make([]findings, len(blobs))
	for rank, blob := range blobs {
		if err := json.Unmarshal(blob, &all[rank]); err != nil {
			return nil, fmt.Errorf("bridge: the findings of rank %d: %w", rank, err)
		}
	}
	return all, nil
}

const (
	inputsAdvice = "All peers must have the same data in the same order. Sort a vocabulary that comes from a map, and shuffle and draw noise with Ring.Rand, " +
		"since rand.Seed holds only until the peers connect. If the inputs are meant to differ, join with bridge.RandomInputs()"
	repeatAdvice = "Peers that repeat a pass after a fault may round its results differently from the others, so give Ring.Keep each variable " +
		"that passes such a result to the next step, as a hidden state does"
	keepAdvice = "A new process has only the state of the graphs and the solvers, so give Ring.Keep each other variable that one step or epoch passes " +
		"to the next, such as a counter, a cursor, a decaying rate, a *rand.Rand or an order that is shuffled in place"
)

// refuseDifference describes the first difference between the findings of two peers. rounding is the result of
// Guide.ExplainRounding.
func (s *step) refuseDifference(own, other findings, rounding string) error {
	subject := "the weights are"
	if !maps.Equal(own.Options, other.Options) {
		subject = "the learning rate or another option of a solver is"
	}

	advice := keepAdvice
	for _, key := range slices.Sorted(maps.Keys(own.Inputs)) {
		if hash, isShared := other.Inputs[key]; isShared && hash == own.Inputs[key] {
			continue
		}
		subject, advice = describeInput(key)+" is", inputsAdvice
		if own.Since > 0 || other.Since > 0 {
			advice = keepAdvice + ". " + advice
		} else if s.call.ring.peers.hasRepeated {
			advice = repeatAdvice + ". " + advice
		}
		break
	}

	c := s.call
	return refuse("%s not the same on all peers, for batch %d in call %d of Batches (%s). %s", subject, s.batch, c.ring.calls, c.site, cmp.Or(rounding, advice))
}

func describeInput(key string) string {
	if key == placeKey || key == graphKey {
		return key
	}
	return "the input " + key
}
