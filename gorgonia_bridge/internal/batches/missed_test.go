package batches

import (
	"fmt"
	"testing"

	G "gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
)

// endsAfter leaves the loop over the epochs from within the body, when it has trained on so many rows.
func endsAfter(rows int) ringProgram {
	return func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		s := p.solver(adam())

	training:
		for epoch := range p.epochs(programEpochs) {
			for b := range p.batches() {
				m.pass(b)
				stepOn(s, m.weights...)

				const rowsOfStep = 2 * programRows
				if step := b * p.rows / rowsOfStep; epoch*programSamples+(step+1)*rowsOfStep == rows {
					break training
				}
			}
		}
		return m.weights
	}
}

// The third peer has no batch, and so no run of the body that would end its training.
func TestIdlePeerEndsWithTheOthers(t *testing.T) {
	for _, rows := range []int{programSamples * 3 / 2, programSamples * 2} {
		program := endsAfter(rows)

		t.Run(fmt.Sprint(rows, " rows"), func(t *testing.T) {
			run := newRingRun(t, program, perStep(2))
			run.expect(plainWeights(program, 2*programRows), run.all(3)...)
		})
		t.Run(fmt.Sprint(rows, " rows in rounds"), func(t *testing.T) {
			want := newLocalRun(t, program, 2, "auto", perStep(2)).all(2)[0]
			run := newLocalRun(t, program, 2, "auto", perStep(2))
			run.expect(want.weights, run.all(3)...)
		})
	}
}

func TestResumeAfterABreakThatEndsTheTraining(t *testing.T) {
	const rows, warning = programSamples * 3 / 2, "but this program does not"

	dir := t.TempDir()
	train := func(rows int) (*ringRun, []ringResult) {
		run := newRingRun(t, endsAfter(rows))
		run.Configure = func(_ int, c *elastic.Config) {
			c.Checkpoint.Dir = dir
			c.Checkpoint.Every = 1
		}
		return run, run.all(2)
	}

	want := plainWeights(endsAfter(rows), 2*programRows)
	for range 2 {
		run, results := train(rows)
		run.expect(want, results...)
		if run.logs.FilterMessageSnippet(warning).Len() > 0 {
			t.Errorf("the same program has the warnings %v", run.logs.All())
		}
	}

	if run, _ := train(2 * rows); run.logs.FilterMessageSnippet(warning).Len() == 0 {
		t.Errorf("a later break has the warnings %v, want %q", run.logs.All(), warning)
	}
}
