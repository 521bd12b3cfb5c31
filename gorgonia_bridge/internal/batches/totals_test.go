package batches

import (
	"math"
	"slices"
	"testing"

	G "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/gorgonia_bridge/internal/peertest"
	"github.com/ringrun/ringrun/ring/ringtest"
)

func (p *process) total(name string, number any) {
	if p.ring != nil {
		p.ring.Total(name, number)
	}
}

func constantOf(values ...float64) *G.Node {
	return G.NewConstant(tensor.New(tensor.WithBacking(values)))
}

// addsUp returns the mean loss of its last epoch, the rows that it has trained on, and the rows that it has skipped.
// With several solvers it adds between their Steps.
func addsUp(solvers int) ringProgram {
	return func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		first, last := p.solver(adam()), p.solver(adam())
		trained, meanLoss := 0, 0.0
		var skipped int64
		if p.ring != nil {
			p.ring.Keep("trained", &trained)
			p.ring.Keep("skipped", &skipped)
		}
		p.total("trained", &trained)
		p.total("skipped", &skipped)

		for range p.epochs(programEpochs) {
			loss := 0.0
			p.total("loss", &loss)
			for b := range p.batches() {
				if b*p.rows >= 12 && b*p.rows < 24 {
					skipped += int64(p.rows)
					continue
				}

				m.pass(b)
				if solvers == 2 {
					stepOn(first, m.weights[0])
				}
				loss += m.cost.Data().(float64) * float64(p.rows)
				trained += p.rows
				stepOn(last, m.weights[solvers-1:]...)
			}
			meanLoss = loss / 36
		}
		return G.Nodes{constantOf(meanLoss, float64(trained), float64(skipped))}
	}
}

func TestTotalsAreThoseOfThePlainProgram(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for solvers, name := range map[int]string{1: "one solver", 2: "two solvers"} {
		t.Run(name, func(t *testing.T) {
			program := divided(12, addsUp(solvers))
			want := plainWeights(addsUp(solvers), 12)
			testThroughFaults(t, program, want)

			// The checkpoint is from the middle of the last epoch, whose loss the program returns.
			resumed := newRingRun(t, program)
			resumed.expect(want, stopAndResume(t, newRingRun(t, program), resumed, 13)...)

			alone := newRingRun(t, program)
			alone.expect(want, ringResult{weights: aloneWeights(t, program)})
		})
	}
}

func TestTotalsWithLocalSteps(t *testing.T) {
	run := newRingRun(t, divided(12, addsUp(1)))
	run.Configure = func(_ int, c *elastic.Config) { c.Local = 2 }
	for _, result := range run.all(3) {
		if result.err != nil || math.IsNaN(result.weights[0]) || !slices.Equal(result.weights[1:], []float64{4 * 36, 4 * 12}) {
			t.Errorf("totals %v, error %v", result.weights, result.err)
		}
	}
}

func TestTotalWithAnotherNameCountsOnce(t *testing.T) {
	run := newRingRun(t, func(p *process) G.Nodes {
		m := p.mlp(G.BindDualValues)
		s := p.solver(adam())
		count := 0
		p.total("first name", &count)
		p.total("second name", &count)
		for b := range p.batches() {
			m.pass(b)
			count++
			stepOn(s, m.weights...)
		}
		return G.Nodes{constantOf(float64(count), 0)}
	})
	run.expect([]float64{12, 0}, run.all(2)...)
}

func TestTotalsRefuse(t *testing.T) {
	for want, misuse := range map[string]func(r *Ring, sum *float64, isInBody bool){
		"has changed after Step": func(r *Ring, sum *float64, isInBody bool) {
			if isInBody {
				*sum++
			} else {
				r.Total("sum", sum)
			}
		},
		"call it before that loop": func(r *Ring, sum *float64, _ bool) { r.Total("sum", sum) },
		"got a float64":            func(r *Ring, sum *float64, _ bool) { r.Total("sum", *sum) },
	} {
		expectRefusal(t, want, newRingRun(t, func(p *process) G.Nodes {
			m := p.mlp(G.BindDualValues)
			s := p.solver(adam())
			sum := 0.0
			misuse(p.ring, &sum, false)
			for b := range p.batches() {
				m.pass(b)
				stepOn(s, m.weights...)
				misuse(p.ring, &sum, true)
			}
			return nil
		}).all(1)[0])
	}
}

func TestTotalThatTheCheckpointLacks(t *testing.T) {
	peertest.Simulate(t, func(t *testing.T) {
		counts := func(isDeclared bool) ringProgram {
			return func(p *process) G.Nodes {
				m := p.mlp(G.BindDualValues)
				s := p.solver(adam())
				count := 0
				if isDeclared {
					p.ring.Total("count", &count)
				}
				for b := range p.batches() {
					m.pass(b)
					count++
					stepOn(s, m.weights...)
				}
				return nil
			}
		}

		second := newRingRun(t, counts(true))
		second.expect(nil, stopAndResume(t, newRingRun(t, counts(false)), second, 1)...)
		second.expectWarning(`the checkpoint has no total "count"`)
	})
}
