package elastic

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/stability"
)

// tradeoffs is the feature (see features.go) that watches over the options that trade accuracy for traffic: -local,
// and a lossy -codec. It names them when the loss diverges, when a run resumes with other values, and when it
// had too few rounds.
type tradeoffs struct {
	noHooks
	m *member

	loss     stability.Loss
	setbacks int // consecutive values at which the loss was far above its best
	warned   bool
}

// Training diverges if the loss has collapsed for this many values in a row.
const divergedValues = 10

func (t *tradeoffs) attach(m *member) feature { t.m = m; return t }

func (t *tradeoffs) afterStep(_ context.Context, gen *generation) error {
	if t.m.sampler.Steps == 1 && len(gen.view.Peers) > 1 {
		t.checkCombination()
	}
	t.checkLoss(gen)
	return nil
}

// checkCombination warns of local steps with error feedback, which delays a part of each update by whole rounds. Only
// the part that int4 delays is known to be harmless.
func (t *tradeoffs) checkCombination() {
	if method := t.m.replica.choice.Method(); t.m.localOption() != "" && method != nil && method.Name() != "int4" {
		t.m.monitor.warnOfTradeoff(t.m.inexactOptions() + " may give a less accurate model, because this codec delays a part of each update by whole rounds: " +
			"int8 and int4 work well with local steps")
	}
}

// checkLoss warns, once, if the loss diverges. Each peer may have its own loss, so only rank 0 reports.
func (t *tradeoffs) checkLoss(gen *generation) {
	bits := t.m.monitor.loss.Swap(0)
	if bits == 0 || t.warned {
		return
	}

	t.loss.Add(math.Float64frombits(bits))
	t.setbacks++
	if !t.loss.Collapsed() {
		t.setbacks = 0
	}
	if t.setbacks < divergedValues || gen.rank != 0 {
		return
	}

	t.warned = true
	if advice := t.m.divergenceAdvice(); advice != "" {
		t.m.monitor.warnOfTradeoff(fmt.Sprintf("step %d: training seems to diverge: the loss stays far above its lowest value%s, or lower the learning rate", t.m.sampler.Steps, advice))
	}
}

// A run of fewer than fewRounds rounds often ends with a worse model. A run of fewer than trialSteps local steps is
// taken for a trial, whose model does not matter.
const (
	fewRounds  = 20
	trialSteps = 100
)

// afterFinish notes if the run had few rounds. That is not known earlier, since a program may call Shards again.
func (t *tradeoffs) afterFinish() {
	s := &t.m.sampler
	if s.State == nil || s.Steps >= fewRounds || s.Steps+s.State.Own < trialSteps {
		return
	}
	t.m.monitor.warnOfTradeoff(fmt.Sprintf("with %s this run had only %d of the %d or more rounds that local steps usually need: shorter rounds may give a more accurate model",
		t.m.inexactOptions(), s.Steps, fewRounds))
}

const noTradeoffs = "neither -local nor a lossy -codec"

func (t *tradeoffs) fillCheckpoint(h *checkpoint.Header) {
	h.Tradeoffs = cmp.Or(t.m.inexactOptions(), noTradeoffs)
}

func (t *tradeoffs) readCheckpoint(h checkpoint.Header) {
	if now := cmp.Or(t.m.inexactOptions(), noTradeoffs); h.Tradeoffs != "" && h.Tradeoffs != now {
		t.m.monitor.warnOfTradeoff(fmt.Sprintf("the checkpoint was trained with %s, but this run continues with %s", h.Tradeoffs, now))
	}
}

// WarnOfRounds is for package local: it reports a finding about local steps, after the number of the round and the
// options of the run. Call it in the apply function of Commit.
func WarnOfRounds(g *Group, finding string) {
	t := &g.tradeoffs
	t.setbacks = 0
	t.loss.Best = t.loss.Mean // the rise so far is explained
	g.monitor.warnOfTradeoff(fmt.Sprintf("round %d: with %s %s", g.sampler.Steps+1, t.m.inexactOptions(), finding))
}
