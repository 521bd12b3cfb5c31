package loops

import (
	"testing"
	"time"
)

// An example is a program in a setting. Without peers it runs only without a launcher.
type example struct {
	habits []string
	peers  int
	faults []fault
}

func (e example) check(t *testing.T) {
	h := Simplest(e.habits...)
	for i := 0; i < len(e.habits); i += 2 {
		if !h.Has(e.habits[i], e.habits[i+1]) {
			t.Fatalf("%s: %s does not go with the other habits", e.habits[i], e.habits[i+1])
		}
	}

	o, problem := newOracle(t, h)
	if problem == "" && e.peers > 0 {
		r := runWithPeers(t, h, setting{peers: e.peers, every: 1, hasHosts: true, pace: 2 * time.Millisecond, faults: e.faults})
		if problem = r.judge(o).problem; len(r.struck) < len(e.faults) {
			t.Errorf("only these faults have struck: %v", r.struck)
		}
	}
	if problem != "" {
		t.Error(problem)
	}
}

func TestExamples(t *testing.T) {
	for name, e := range examples {
		t.Run(name, e.check)
	}
}

var examples = map[string]example{
	"a kill in the middle of a sum": {
		[]string{"loss", "class-weighted", "norm", "two layers", "gradients", "clipped by norm"},
		3, []fault{{kind: replacement, at: Moment{0, 7, BeforePass}, writes: 3}},
	},
	"Metric without Ring.VM":                     {habits: []string{"machine", "plain", "totals", "by Metric"}},
	"the first score of a second model":          {habits: []string{"norm", "one layer", "first score", "in Once", "trainings", "one for each of two models"}},
	"EvalMode and Ring.VM on the training graph": {habits: []string{"mistake", "EvalMode on the training graph"}},
	"the inputs of a machine for each batch": {
		[]string{"building", "a machine for each batch", "weights", "decayed before the pass"},
		1, []fault{{kind: stop, at: Moment{0, 7, BeforePass}, resumers: 2}},
	},
	"a graph of the body, and the code after the last call": {
		[]string{"building", "a graph for each batch", "norm", "one layer", "evaluation", "in Sum"},
		1, []fault{{kind: powerFailure, at: Moment{0, 19, InSum}, resumers: 2}},
	},
	"a kill among the collectives of a pass": {
		[]string{"loss", "contrastive", "norm", "one layer", "model", "table outside the graph"},
		3, []fault{{kind: kill, at: Moment{0, 3, BeforePass}, writes: 6}},
	},
	"a Step after the loop": {
		[]string{"solver", "momentum", "updates", "in pairs, and the rest after the loop", "evaluation", "in Sum"},
		1, []fault{{kind: newcomer, at: Moment{0, 0, BeforePass}}},
	},
	"a break that ends counted epochs": {
		[]string{"epochs", "counted", "skipping", "end after Step", "evaluation", "in Sum"},
		2, []fault{{kind: stop, at: Moment{0, 9, AfterEpoch}, resumers: 2}},
	},
	"a setting that passes to the graph of the next epoch": {
		[]string{"building", "a graph for each epoch", "temperature", "annealed by Let after each epoch"},
		1, []fault{{kind: powerFailure, at: Moment{0, 17, AfterStep}, resumers: 1}},
	},
	"a newcomer without the patience": {
		[]string{"evaluation", "in Sum", "stopping", "by a forgotten patience", "saving", "at the end", "solver", "adagrad"},
		1, []fault{{kind: newcomer, at: Moment{0, 1, BeforePass}}},
	},
	"a rate that follows the loss": {
		[]string{"rate", "by the last loss", "loss", "class-weighted", "floats", "32"},
		3, []fault{{kind: powerFailure, at: Moment{0, 4, AfterEpoch}, resumers: 1}, {kind: stop, at: Moment{0, 7, AfterStep}, resumers: 4}, {kind: stop, at: Moment{0, 11, AfterStep}, resumers: 1}},
	},
	"a peer without Ring.VM that was cut off": {
		[]string{"machine", "plain"}, 3, []fault{{kind: cut, at: Moment{0, 6, BeforePass}}},
	},
	"the inputs of a second model": {
		[]string{"epochs", "counted", "temperature", "set by epoch", "trainings", "one for each of two models"},
		1, []fault{{kind: stop, at: Moment{0, 9, BeforeStep}, resumers: 2}},
	},
	"a mask that repeats by chance": {
		[]string{"loss", "masked", "order", "by a kept cursor"},
		1, []fault{{kind: powerFailure, at: Moment{0, 9, AfterEpoch}, resumers: 1}},
	},
	"batch norm that is frozen before a process's first pass": {
		[]string{"norm", "frozen midway"}, 1, []fault{{kind: stop, at: Moment{0, 12, BeforePass}, resumers: 1}},
	},
	"the inputs of a graph that the body has replaced": {
		[]string{"steps", "thawed in the body"}, 1, []fault{{kind: powerFailure, at: Moment{0, 7, BeforePass}, delay: 3 * time.Millisecond, resumers: 1}},
	},
	"the target network of a second model": {
		[]string{"start", "random", "target", "in another graph", "trainings", "one for each of two models"},
		1, []fault{{kind: stop, at: Moment{1, 0, BeforePass}, resumers: 3}},
	},
	"an average from before the body has shown the weights": {
		[]string{"building", "a graph for each batch", "average", "in another graph"}, 1, []fault{{kind: stop, at: Moment{0, 7, BeforePass}, resumers: 1}},
	},
	"the target of layers that are thawed later": {
		[]string{"steps", "thawed in the body", "target", "in another graph"}, 1, []fault{{kind: stop, at: Moment{0, 13, BeforePass}, resumers: 1}},
	},
	"a forgotten cursor that replays have moved": {
		[]string{"building", "a graph for each batch", "order", "by a forgotten cursor"}, 1, []fault{{kind: powerFailure, at: Moment{0, 9, AfterEpoch}, resumers: 1}},
	},
	"a file from a step with a forgotten rate": {
		[]string{"rate", "by a forgotten counter", "saving", "in the body"}, 1, []fault{{kind: powerFailure, at: Moment{0, 4, AfterStep}, resumers: 1}},
	},
	"the settings of a second model": {
		[]string{"epochs", "counted", "temperature", "annealed by Let after each epoch", "trainings", "one for each of two models"},
		1, []fault{{kind: stop, at: Moment{1, 2, AfterStep}, resumers: 1}},
	},
	"a second model that is drawn again": {
		[]string{"start", "random", "steps", "with a critic", "trainings", "one for each of two models"},
		1, []fault{{kind: powerFailure, at: Moment{1, 0, BeforeStep}, resumers: 1}},
	},
	"a gradient before a process's first pass": {
		[]string{"gradients", "penalty before the pass"}, 1, []fault{{kind: stop, at: Moment{0, 1, BeforePass}, resumers: 1}},
	},
	"a drain while the links for batch norm open": {
		[]string{"norm", "one layer"},
		3, []fault{{kind: kill, at: Moment{0, 1, BeforePass}}, {kind: drain, at: Moment{0, 2, BeforePass}}},
	},
	"two models whose machines the body creates": {
		[]string{"building", "a machine for each batch", "evaluation", "in Sum", "trainings", "one for each of two models"},
		1, []fault{{kind: stop, at: Moment{1, 2, BeforePass}, resumers: 1}},
	},
	"two graphs whose inputs resemble a weight": {
		[]string{"average", "in another graph", "evaluation", "in Sum", "model", "table outside the graph", "rows", "7"},
		1, []fault{{kind: stop, at: Moment{0, 18, BeforeStep}, resumers: 1}},
	},
	"a forgotten cursor, and calls that skip their first batch": {
		[]string{"order", "by a forgotten cursor", "skipping", "first step"}, 1, []fault{{kind: powerFailure, at: Moment{0, 14, AfterEpoch}, resumers: 1}},
	},
	"a forgotten factor in the second epoch": {
		[]string{"rate", "by a forgotten factor"}, 1, []fault{{kind: stop, at: Moment{0, 6, BeforePass}, resumers: 1}},
	},
	"a variable with a gradient and no first value": {
		habits: []string{"model", "table outside the graph", "start", "random", "steps", "with a critic"}, peers: 2,
	},
	"a first model that the program drops after replays": {
		[]string{"steps", "thawed in the body", "trainings", "one for each of two models", "epochs", "counted"},
		1, []fault{{kind: stop, at: Moment{1, 12, AfterStep}, resumers: 1}},
	},
	"an input with a gradient, in two models": {
		[]string{"model", "table outside the graph", "trainings", "one for each of two models", "rows", "7"},
		1, []fault{{kind: stop, at: Moment{1, 4, BeforePass}, resumers: 1}},
	},
	"the metric after a step without a pass": {
		[]string{"building", "a machine for each batch", "skipping", "break before the pass", "totals", "by Metric"},
		1, []fault{{kind: stop, at: Moment{0, 17, BeforePass}, resumers: 1}},
	},
	"a setting that counted epochs pass on": {
		[]string{"building", "a graph for each epoch", "epochs", "counted", "temperature", "annealed by Let after each epoch"},
		1, []fault{{kind: stop, at: Moment{0, 12, BeforePass}, resumers: 1}},
	},
	"a forgotten cursor for two calls": {
		[]string{"order", "by a forgotten cursor", "trainings", "two calls in each epoch"},
		1, []fault{{kind: powerFailure, at: Moment{0, 14, BeforePass}, resumers: 1}},
	},
	"one row that is drawn again": {
		[]string{"order", "sampled in the body", "rows", "1"}, 1, []fault{{kind: powerFailure, at: Moment{0, 11, BeforePass}, resumers: 1}},
	},
	"a kill in the step before the last break": {
		[]string{"skipping", "end before the pass", "evaluation", "in Sum"}, 4, []fault{{kind: kill, at: Moment{0, 8, BeforePass}, writes: 5, victim: 3}},
	},
	"a peer that is left out in the last step": {
		[]string{"skipping", "end after Step"}, 3, []fault{{kind: cut, at: Moment{0, 8, BeforePass}}},
	},
	"a call that skips the batch with which the others began": {
		[]string{"skipping", "some steps"}, 1, []fault{{kind: powerFailure, at: Moment{0, 9, AfterEpoch}, resumers: 1}},
	},
	"a kill while new weights are made equal": {
		[]string{"building", "in the first batch", "start", "random"}, 5, []fault{{kind: kill, at: Moment{0, 1, BeforePass}, victim: 2}},
	},
	"a kill while the first state is sent": {
		[]string{"order", "by a forgotten cursor for each epoch", "start", "random"}, 4, []fault{{kind: kill, at: Moment{0, 0, BeforePass}, victim: 3}},
	},
	"a kill at the end of a Sum": {
		[]string{"evaluation", "in Sum", "stopping", "by a forgotten patience", "solver", "adagrad"}, 3, []fault{{kind: kill, at: Moment{0, 9, AfterEpoch}, writes: 6}},
	},
	"an input with a gradient that is a view of the data": {
		[]string{"building", "a machine for each batch", "machine", "VM without weights", "model", "table outside the graph"},
		1, []fault{{kind: stop, at: Moment{0, 13, AfterStep}, resumers: 1}},
	},
	"a kill at the end of the first model's last Sum": {
		[]string{"average", "in kept tensors", "evaluation", "in Sum", "trainings", "one for each of two models"},
		5, []fault{{kind: kill, at: Moment{1, 0, BeforeEpoch}, victim: 4}},
	},
	"a second model on the same rows, after replays": {
		[]string{"building", "a graph for each batch", "trainings", "one for each of two models"},
		1, []fault{{kind: powerFailure, at: Moment{1, 2, BeforePass}, resumers: 1}},
	},
	"a clamped critic among the inputs": {
		[]string{"steps", "with a critic", "rows", "1", "model", "table outside the graph", "building", "a graph for each batch"},
		1, []fault{{kind: powerFailure, at: Moment{0, 6, BeforePass}, resumers: 1}},
	},
}
