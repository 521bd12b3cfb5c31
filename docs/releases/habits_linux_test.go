package releases

import (
	"fmt"
	"strings"
)

// lastWithProbes is the last release in which the body of a loop over Batches saw only a part of a batch. Its checkpoints have
// to be converted, and lack some of what a later state has.
const lastWithProbes = "8131332e"

// equalSolvers is in the warning about solvers that only their order tells apart.
const equalSolvers = "which of several equal solvers is which"

// habitScenarios resume the loops of testdata/programs/habits. An epoch has four steps, so step 10 is in the middle of one.
var habitScenarios = []scenario{
	habit{name: "per-step"}.scenario().inFullTier(),
	habit{name: "batch-norm"}.scenario().inFullTier(),
	habit{name: "two-solvers"}.scenario().inFullTier(),
	habit{name: "solvers-in-turns", warning: equalSolvers}.scenario().inFullTier(),
	habit{name: "solver-for-each-epoch"}.scenario().inFullTier(),
	habit{name: "one-lasting-solver"}.scenario().inFullTier(),
	habit{name: "two-trainings"}.scenario().inFullTier(),
	habit{name: "schedule"}.scenario().inFullTier(),
	habit{name: "totals", warning: "a total that adds up means or counts batches has 2 terms"}.scenario(),
	habit{name: "moving-average"}.scenario().inFullTier(),
	habit{name: "summed-loss"}.scenario().inFullTier(),
	habit{name: "settings"}.scenario().inFullTier(),
	habit{name: "thawed-layer", warning: equalSolvers}.scenario().inFullTier(),
	habit{name: "graph-for-each-batch"}.scenario().inFullTier(),
	habit{name: "early-stop"}.scenario().inFullTier(),
	habit{name: "short-epochs", steps: []int{6}}.scenario().inFullTier(),
	habit{name: "late-break", steps: []int{11}}.scenario().inFullTier(),
	habit{name: "step-limit", steps: []int{11}}.scenario().inFullTier(),

	// These count rounds. At the end of an earlier epoch than the last, that release gave all peers the moments of one.
	habit{name: "batch-norm", options: "-local 2", steps: []int{6, 7}}.scenario().inFullTier(),
	habit{name: "schedule", options: "-local 3", steps: []int{6, 7}}.scenario().inFullTier(),
	habit{name: "plain", options: "-codec int8"}.scenario().inFullTier(),
}

// A habit is a loop, with the options of ringrun under which it trains.
type habit struct {
	name, options string
	// steps are those of the stored checkpoints. The default is 10 and 12.
	steps []int
	// warning is about something that such a checkpoint does not say.
	warning string
}

func (h habit) scenario() scenario {
	if h.steps == nil {
		h.steps = []int{10, 12}
	}
	return scenario{name: h.name + strings.ReplaceAll(h.options, " ", "-"), write: h.write, read: h.read}
}

func (h habit) write(u user, release string) {
	u.run(u.ringrun(), steady(release), "-n 2 -checkpoint all -checkpoint-every 1 -checkpoint-keep 1000", h.options, h.program(u), "-dawdle", h.name)
	for _, step := range h.steps {
		u.run("mkdir", folderOf(step))
		u.run("mv", u.checkpointOf("all", step), folderOf(step))
	}
	u.run("rm -rf all ../.local")
}

// read resumes from each checkpoint. Unless an option changes the training, any number of peers must end with the plain model.
func (h habit) read(u user, release string) string {
	var results []string
	for i, step := range h.steps {
		peers := "-n 2"
		if h.options == "" {
			peers = []string{"-n 3", "-n 1"}[i]
		}

		u.expect(u.run(u.ringrun(), "model", folderOf(step)), "encoder")
		out := u.run(u.ringrun(), steady(release), peers, "-checkpoint", folderOf(step), h.options, h.program(u), "-forget", h.name)
		u.expect(out, fmt.Sprint("goes on from step ", step))
		u.expect(out, h.warning)
		if h.warning == "" && strings.Contains(out, equalSolvers) {
			u.Errorf("a needless warning:\n%s", out)
		}
		results = append(results, u.last(out, `result: (.*)`))
	}

	plain := u.last(u.run(h.program(u), h.name), `result: (.*)`)
	for i, result := range results {
		if h.options == "" && !isNear(result, plain) {
			u.Errorf("from step %d the result is\n%s\nand that of the plain program\n%s", h.steps[i], result, plain)
		}
	}
	return strings.Join(results, "\n")
}

func (habit) program(u user) string { return program(u.T, "testdata/programs/habits") }

func folderOf(step int) string { return fmt.Sprint("step-", step) }
