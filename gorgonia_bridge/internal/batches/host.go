package batches

import (
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/elastic/loop/array"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/graph"
)

// This file lets the peers of a host keep one model, and divide its update. That needs a body with one Step, and no
// local steps. With several, a node may belong to more than one Adapter, and a step may have to be undone.

// offerSharing declares that this peer can share a model. The peers agree on that when they enter the group, which a
// newcomer does before it has shown its model.
func (r *Ring) offerSharing() {
	peer, _ := elastic.HostOf(r.group)
	peer.Want(!r.takesLocalSteps())
}

// share lets the peers of a host keep one copy of the turn's weights, if these are large enough to gain by that.
func (t *turn) share() {
	bytes := 0
	for _, p := range t.params {
		bytes += p.Len * int(p.Dtype.Size())
	}

	// A smaller model must not withdraw the offer, since a later loop may have a larger one.
	peer, _ := elastic.HostOf(t.ring.group)
	if bytes >= graph.LeastShared || peer.Mode == "always" {
		t.adapter.Host().Share(0, adapter.Room{})
	}
}

// leave returns the memory of the Adapter's buffers, and ends the sharing. The turn gets both again if its loop comes back.
func (t *turn) leave() {
	t.adapter.Leave(true)
	t.adapter.Host().Release()
}

// Objection returns why this step needs a model of its own, or "".
func (t *turn) Objection() string { return t.solver.inner.Objection() }

// Factor lets the peers of a host correct their mean once; see step.factor.
func (t *turn) Factor(votes []float64) float64 {
	s := t.ring.call.step
	return s.factor(s.own.decode(votes))
}

// BeginUpdate begins the solver's step for the peers of a host. It leaves a step without an update to step.update.
func (t *turn) BeginUpdate(mean func(int) array.Array, sound bool) adapter.BlockUpdate {
	s := t.ring.call.step
	if s.total.misfits > 0 || s.total.writes.differ() || s.total.batches == 0 || s.prepareUpdate() != nil {
		return nil
	}
	return t.solver.inner.BeginUpdate(t.adapter.Host(), t.model(), mean, sound)
}

// model returns the argument of the solver's Step.
func (t *turn) model() []gorgonia.ValueGrad {
	return gorgonia.NodesToValueGrads(graph.NodesOf(t.params))
}
