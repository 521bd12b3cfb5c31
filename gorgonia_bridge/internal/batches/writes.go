package batches

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/array"
)

// This file has the peers' agreement on what the body has written; see watchlist.go. Each ballot has a digest of the
// written entries. Only if the digests differ do the peers send each other a report on every entry.

// A standing is how closely a peer's model follows the plain program at the time of an update.
type standing int

const (
	withoutRun  standing = iota // it has not run the body in this step
	outsideBody                 // its last run has not called Step, or has left the loop
	inStandIn                   // it has run the body only for the writes, and may have missed earlier ones
	inOwnBatch
)

// writeVotes is the part of a ballot that shows whether all peers have the same digest.
type writeVotes struct {
	peers, digests, squares float64
	// contests counts the peers whose own batches disagree.
	contests float64
}

// digestBits is so small that the sums of the votes are exact. A difference that one step misses shows in the next.
const digestBits = 16

// digest covers the names and the values of the written entries.
func (l watchlist) digest() (sum uint64) {
	for w := range l.all {
		if !w.isWritten {
			continue
		}
		sum += hashOf([]byte(w.id)) ^ hashOf(w.elements().Bytes())
		if w.isRebound && w.hasValueInState() {
			sum++
		}
	}
	return sum
}

func (l watchlist) isContested() bool {
	return slices.ContainsFunc(l, func(w *watched) bool { return w.isContested })
}

func (l watchlist) votes() writeVotes {
	digest := float64(l.digest() % (1 << digestBits))
	v := writeVotes{peers: 1, digests: digest, squares: digest * digest}
	if l.isContested() {
		v.contests = 1
	}
	return v
}

// differ is for the sum over the peers. The variance of the digests is 0 only if all are equal.
func (v writeVotes) differ() bool {
	return v.contests > 0 || uint64(v.peers)*uint64(v.squares) != uint64(v.digests)*uint64(v.digests)
}

// A writeReport is what one peer knows of the entries that are not inputs.
type writeReport struct {
	Standing standing
	Entries  map[string]entryReport
}

type entryReport struct {
	Name                                         string
	Hash                                         uint64
	IsWritten, IsContested, IsRebound, MustAgree bool
}

func (l watchlist) report(own standing) writeReport {
	report := writeReport{Standing: own, Entries: map[string]entryReport{}}
	for w := range l.all {
		report.Entries[w.id] = entryReport{w.name, hashOf(w.elements().Bytes()), w.isWritten, w.isContested, w.isRebound, w.mustAgree}
	}
	return report
}

// A writeVerdict is what all peers conclude about an entry that some have seen written.
type writeVerdict struct {
	id, name string
	// differs is set if batches of the step have left other values in it, or some peer takes it for an input.
	differs   bool
	mustAgree bool
	isRebound bool
	// source is the rank from which the peers without a batch need the value, or -1.
	source int
}

// judgeWrites compares the peers that have the best standing.
func judgeWrites(reports []writeReport) (verdicts []writeVerdict) {
	best := slices.MaxFunc(reports, func(a, b writeReport) int { return cmp.Compare(a.Standing, b.Standing) }).Standing
	source := slices.IndexFunc(reports, func(r writeReport) bool { return r.Standing == best })

	names := map[string]string{}
	for _, report := range reports {
		for id, entry := range report.Entries {
			if entry.IsWritten || entry.IsContested {
				names[id] = entry.Name
			}
		}
	}

	for _, id := range slices.Sorted(maps.Keys(names)) {
		v := writeVerdict{id: id, name: names[id], source: -1}
		isInput := false
		for _, report := range reports {
			entry, isKnown := report.Entries[id]
			isEqual := entry.Hash == reports[source].Entries[id].Hash
			isInput = isInput || !isKnown
			v.differs = v.differs || !isKnown || entry.IsContested || (!isEqual && report.Standing == best)
			v.mustAgree = v.mustAgree || entry.MustAgree
			v.isRebound = v.isRebound || entry.IsRebound
			if !isEqual {
				v.source = source
			}
		}
		v.mustAgree = v.mustAgree && !isInput
		verdicts = append(verdicts, v)
	}
	return verdicts
}

// settleWrites is called by all peers if their digests differ. Afterwards they know of the same writes, and have the
// same values.
func (c *call) settleWrites(comm *allreduce.Comm, own standing) error {
	r := c.ring
	l := r.state.watchlist
	reports, err := gatherJSON(r, comm, l.report(own))
	if err != nil {
		return err
	}

	verdicts := judgeWrites(reports)
	if at := slices.IndexFunc(verdicts, func(v writeVerdict) bool { return v.differs && v.mustAgree }); at >= 0 {
		_ = comm.Barrier(r.ctx) // see gatherKinds
		return refuse("the batches of one step write different values to %s (%s), where the plain program writes once. "+
			"Let the writes depend on the step, which is b*size divided by the argument of BatchSize, and not on b, on the rows or on a counter", verdicts[at].name, c.site)
	}

	for _, v := range verdicts {
		if err := c.follow(comm, v); err != nil {
			return err
		}
	}
	return nil
}

// follow acts on a verdict that is no refusal.
func (c *call) follow(comm *allreduce.Comm, v writeVerdict) error {
	r := c.ring
	w := r.state.watchlist.withID(v.id)
	if w == nil {
		return nil
	}

	w.isContested = false
	if v.differs {
		if w.solver != nil {
			r.warnOfProgram("the batches of one step give a solver different options after Step (%s), so the next step may not have those of the plain program: set them before Step", c.site)
		}
		w.isDemoted = !w.isInput && (w.tensor != nil || w.solver != nil)
		w.becomeInput()
		return nil
	}

	w.isWritten = true
	w.isRebound = v.isRebound
	if v.source < 0 {
		return nil
	}
	value := cloneArray(w.elements())
	if err := comm.Broadcast(r.ctx, vectorOf(value), v.source); err != nil {
		return err
	}
	w.set(value.Bytes(), v.isRebound)
	return nil
}

func vectorOf(a array.Array) allreduce.Vector {
	if a.F64 != nil {
		return allreduce.Of(a.F64)
	}
	return allreduce.Of(a.F32)
}

func gatherJSON[T any](r *Ring, comm *allreduce.Comm, own T) ([]T, error) {
	encoded, err := json.Marshal(own)
	if err != nil {
		return nil, err
	}
	blobs, err := comm.Gather(r.ctx, encoded)
	if err != nil {
		return nil, err
	}

	all := make([]T, len(blobs))
	for rank, blob := range blobs {
		if err := json.Unmarshal(blob, &all[rank]); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// settleLastWrites is called after the last step of a call, whose writes after Step no ballot has covered.
func (c *call) settleLastWrites(own standing) error {
	r := c.ring
	l := r.state.watchlist
	r.noteKnowledge(func() {
		for w := range l.all {
			if !w.isTrained && w.solver == nil && w.differs() { // in elements that the fingerprints have missed
				w.isWritten = true
				w.takeStart()
			}
		}
	})

	comm := r.guide.Comm()
	if comm == nil {
		return c.makeUpStep()
	}
	comm = comm.With(nil)
	defer r.guide.Waiting()()

	v := l.votes()
	sums := []float64{v.peers, v.digests, v.squares, v.contests}
	err := comm.AllReduce(r.ctx, allreduce.Of(sums), allreduce.Sum)
	if err == nil && (writeVotes{sums[0], sums[1], sums[2], sums[3]}).differ() {
		r.guide.EndCall() // the ring may break when only some peers have followed the verdicts
		err = c.settleWrites(comm, own)
		l.keepWrites()
	}
	if err != nil && r.unlessBroken(comm, err) == nil {
		return c.makeUpStep()
	}
	return err
}

// noteKnowledge calls f, which may find further writes. Until the next ballot only this peer may know of them, so the
// states of the peers may then differ.
func (r *Ring) noteKnowledge(f func()) {
	before := r.state.watchlist.knowledge()
	f()
	if r.state.watchlist.knowledge() != before && !r.takesLocalSteps() {
		r.guide.EndCall()
	}
}

func (l watchlist) knowledge() (facts int) {
	for _, w := range l {
		if w.isWritten {
			facts++
		}
		if w.isRebound {
			facts++
		}
	}
	return facts
}
