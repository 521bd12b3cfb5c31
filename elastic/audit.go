package elastic

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// This feature (see features.go) records which samples each step used (type auditing). auditcheck.go checks such
// records afterwards. In records, an epoch is the number of a view, the agreed list of peers; one time
// through the data set is a walk; and a position is an index into the shuffled order of a walk.

// A Record is one JSON line of an audit, the log of a run that CheckAudit verifies. A step may be recorded
// several times, with equal records. There are three kinds:
//
//	view   a view began: Epoch is its number, Peers its peers, Step the steps committed before it
//	step   a step was committed: Step is its number, Epoch that of the view, Walk is the training
//	       epoch, counted from 0, and Took is what each peer contributed
//	state  the states after a step were compared: Sums has the hash of each peer
//
// If all peers that committed a step die before the others commit it, the others repeat the step. Then the
// record with the highest Epoch counts.
type Record struct {
	// Kind is "view", "step" or "state".
	Kind string `json:"kind"`
	// Run is the ID of the peer that started the group.
	Run string `json:"run"`
	// Training is 2 in the second training of a program, and so on. It is 0 in the first.
	Training int `json:"training,omitempty"`
	// Epoch is the number of the view. The training epoch is Walk.
	Epoch uint64 `json:"epoch"`
	// Step is the number of the step, counted from 1. In a view record it is the number of steps before that view.
	Step uint64 `json:"step"`
	// Walk is the training epoch of a step, counted from 0.
	Walk int `json:"walk,omitempty"`
	// Samples is the program's argument to Shards. Only view records have it.
	Samples *Samples `json:"samples,omitempty"`
	// Unit is "batches" in a view record if the positions are the numbers of batches that the program cuts itself.
	Unit string `json:"unit,omitempty"`
	// Peers are the IDs of the peers of a view, in rank order.
	Peers []string `json:"peers,omitempty"`
	// Took lists the samples that each peer contributed to a step.
	Took []Share `json:"took,omitempty"`
	// Asked is the number of new positions that a script requested in a step. Scripts may leave batches out.
	Asked int `json:"asked,omitempty"`
	// Shares are the weights by which a step was divided, by rank. It is empty if the step was divided evenly.
	Shares []int `json:"shares,omitempty"`
	// Sums maps each peer's ID to the hash of its state, in a state record.
	Sums map[string]string `json:"sums,omitempty"`
	// Version is the ringrun version of the peer that wrote a view record.
	Version string `json:"version,omitempty"`

	// Sets are the named sets of a view. Their positions are numbered one set after the other.
	Sets []Set `json:"sets,omitempty"`
	// Missed has the positions that were due in a step and that no step uses, by the name of their set.
	Missed map[string][][2]int `json:"missed,omitempty"`
}

// A Share is one peer's contribution to a step, in a Record.
type Share struct {
	// Peer is the ID of the peer.
	Peer string `json:"peer"`
	// Positions are indices into the shuffled order of the epoch, as ranges that include both ends.
	Positions [][2]int `json:"positions,omitempty"`
}

// auditing writes the records. Of the peers with the same Config.Audit the lowest rank is the writer. The
// others keep the records that it may not have written yet, and write these when the generation ends, in case
// the writer has died. What it wrote before is safe in its agent's pipe. The launcher gives each host its own
// Config.Audit, so every committed step is recorded as long as one worker lives.
type auditing struct {
	noHooks
	m           *member
	gen         *generation
	writer      int // rank
	unconfirmed []Record
	only        bool // no other peer has a Config.Audit

	// Every peer keeps its last step. The ring may have broken before the peers that have a Config.Audit committed it.
	last    *event.Event
	lastGen *generation
}

func (a *auditing) attach(m *member) feature {
	a.m = m
	return a
}

func (a *auditing) isOn() bool { return a.m.cfg.Audit != "" }

func (a *auditing) fillStatus(_ *generation, s *status) {
	s.Audit = a.m.cfg.Audit
}

func (a *auditing) afterSync(_ context.Context, gen *generation, all []status, _ bool) error {
	if a.isOn() {
		a.writer = slices.IndexFunc(all, func(s status) bool { return s.Audit == a.m.cfg.Audit })
		a.only = !slices.ContainsFunc(all, func(s status) bool { return s.Audit != "" && s.ID != all[gen.rank].ID })
		a.afterCatchUp(gen)
	}
	return nil
}

// attend hands the record of the last step to the audits whose peers have not committed it.
func (a *auditing) attend(ctx context.Context, gen *generation, all []status) error {
	steps := a.m.sampler.Steps
	lacks := map[string]bool{}
	for _, s := range all {
		if s.Audit != "" && (s.WasShared || s.Holding != nil) { // the run has waited for the replacement of a set
			lacks[s.Audit] = true
		}
	}
	for _, s := range all {
		if s.Steps == steps {
			delete(lacks, s.Audit)
		}
	}
	if len(lacks) == 0 {
		return nil
	}

	var mine *Record
	if a.last != nil && a.last.Steps == steps {
		mine = new(a.lastRecord())
	}
	records, err := gatherJSON(ctx, gen.comm, mine)
	if found := cmp.Or(records...); found != nil && lacks[a.m.cfg.Audit] && a.writer == gen.rank {
		a.record(*found)
	}
	return err
}

// afterCatchUp records a view. Within one generation the writer has recorded the steps that it was in, except
// perhaps the last one, so the other peers write only the rest.
func (a *auditing) afterCatchUp(gen *generation) {
	if !a.isOn() {
		return
	}
	if a.gen == gen {
		last := a.m.sampler.Steps
		a.unconfirmed = slices.DeleteFunc(a.unconfirmed, func(r Record) bool { return r.Step < last && len(r.Took[a.writer].Positions) > 0 })
	}
	a.flush()
	if a.gen = gen; a.writer != gen.rank {
		return
	}
	r := Record{Kind: "view", Peers: ids(gen.view), Step: a.m.sampler.Steps, Version: membership.Version()}
	if st := a.m.sampler.State; st != nil {
		r.Samples = (*Samples)(&st.Samples)
		r.Sets = setsOf(st.Layout())
		if a.m.monitor.work.inBatches.Load() {
			r.Unit = event.Batches
		}
	}
	a.record(r.in(gen))
}

// afterApply records a step.
func (a *auditing) afterApply(gen *generation, e *event.Event, _ int) error {
	a.last, a.lastGen = e, gen
	switch {
	case !a.isOn():
	case a.writer == gen.rank:
		a.record(a.lastRecord())
	default:
		a.unconfirmed = append(a.unconfirmed, a.lastRecord())
	}
	return nil
}

// lastRecord returns the record of the last step that this peer has committed.
func (a *auditing) lastRecord() Record {
	e, gen := a.last, a.lastGen
	r := Record{Kind: "step", Step: e.Steps, Walk: e.Walk, Asked: e.Asked, Shares: e.Shares}
	for rank, p := range gen.view.Peers {
		s := Share{Peer: p.ID}
		if rank < len(e.Hands) {
			s.Positions = ranges(e.Hands[rank])
		}
		r.Took = append(r.Took, s)
	}
	for k, missed := range e.Missed {
		if len(missed) == 0 {
			continue
		}
		if r.Missed == nil {
			r.Missed = map[string][][2]int{}
		}
		r.Missed[a.m.sampler.State.Sets[k].Name] = ranges(missed)
	}
	return r.in(gen)
}

// afterCompare records a comparison of states. The writer's report shows that it has written all steps
// before.
func (a *auditing) afterCompare(gen *generation, mine report, all reports) {
	a.unconfirmed = slices.DeleteFunc(a.unconfirmed, func(r Record) bool { return r.Step <= mine.Steps })
	if !a.isOn() || a.writer != gen.rank || mine.StateStep == 0 {
		return
	}
	r := Record{Kind: "state", Step: mine.StateStep, Sums: map[string]string{}}
	for rank, p := range gen.view.Peers {
		r.Sums[p.ID] = sumText(mine.State)
		if all != nil {
			r.Sums[p.ID] = sumText(all[rank].State)
		}
	}
	a.record(r.in(gen))
}

const nobodyAudits = "the audit ends here: the remaining peers were started without -audit"

func (a *auditing) close(othersGoOn bool) {
	if a.flush(); othersGoOn && a.only {
		a.m.cfg.Logger.Warn(nobodyAudits)
	}
}

// flush writes the records that the writer may not have written.
func (a *auditing) flush() {
	for _, r := range a.unconfirmed {
		a.record(r)
	}
	a.unconfirmed = a.unconfirmed[:0]
}

func (a *auditing) record(r Record) {
	r.Training = a.m.cfg.training
	b, err := json.Marshal(r)
	if err != nil {
		panic(err) // strings and numbers
	}
	a.m.emit(event.Event{Kind: event.Audit, Record: b})
}

// in fills in the run and the view.
func (r Record) in(gen *generation) Record {
	r.Epoch, r.Run = gen.view.Epoch, gen.founder()
	return r
}
