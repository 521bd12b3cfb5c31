package local

import (
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/internal/stability"
)

// A guard watches whether the outer momentum makes training unstable. It sees only what all peers have in common, and
// its history is part of the state, so all peers act in the same round without a message.
type guard struct {
	group    *elastic.Group // nil: the guard does nothing
	history  stability.Rounds
	loss     float64           // of the round in progress; 0: not known
	reported stability.Verdict // the worst so far
}

// SetGroup makes the Outer follow elastic.Config.Outer, and watch for unstable training. Call it before the first
// round, and before Load. Without it, or if g is nil, the options of NewOuter hold for all rounds.
func (o *Outer) SetGroup(g *elastic.Group) {
	if g == nil {
		return
	}
	o.guard.group = g

	switch elastic.OuterOf(g) {
	case "average":
		Average()(&o.asked)
	case "nesterov":
		Nesterov(dilocoRate, dilocoMomentum)(&o.asked)
	}
	o.rule = o.asked
}

// SetLoss supplies the mean loss of the round, which must be equal on all peers. Call it before Apply. It is optional,
// and lets the Outer recognise unstable training more reliably.
func (o *Outer) SetLoss(loss float64) { o.guard.loss = loss }

// checkStability judges the round that is about to be applied. If training is unstable, a rule that was chosen stays,
// with a warning. Momentum that a checkpoint has brought as its release's default is replaced by plain averaging.
func (o *Outer) checkStability() {
	g := &o.guard
	if g.group == nil || g.group.Local() <= 1 || o.short || o.rule.momentum == 0 {
		return
	}

	round := stability.Round{Update: o.sum, Loss: g.loss, Steps: elastic.MeanRound(g.group), Momentum: o.rule.momentum}
	verdict := g.history.Add(round)
	if verdict == stability.Unstable && o.rule.usual {
		Average()(&o.rule)
		g.history = stability.Rounds{}
		elastic.WarnOfRounds(g.group, diverges+"From now on the peers only average their weights; -outer average does so from the start")
		return
	}
	if verdict <= g.reported {
		return
	}

	g.reported = verdict
	if verdict == stability.Unstable {
		elastic.WarnOfRounds(g.group, diverges+"Use -outer average, longer rounds or a lower learning rate")
	} else {
		elastic.WarnOfRounds(g.group, "the momentum that is applied to each round's update makes the weights overshoot. "+
			"Training often recovers; if the model ends up worse, use -outer average or longer rounds")
	}
}

const diverges = "training begins to diverge, because of the momentum that is applied to each round's update. "
