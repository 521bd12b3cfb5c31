package loop

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/ringrun/ringrun/elastic"
)

// Mistakes come from Close, with the name of what is wrong; the loop does not begin.
func TestMistakes(t *testing.T) {
	w, dw := make([]float32, 6), make([]float32, 6)
	for _, tt := range []struct {
		attach func(t *Trainer)
		want   string
	}{
		{func(t *Trainer) {}, "call Param before the first pass"},
		{func(t *Trainer) { t.Param(strings.Repeat("w", 2000), w, dw) }, "a name of 2000 bytes"},
		{func(t *Trainer) { t.Param("w", w, dw[1:]) }, `"w" has 6 weights, but its gradient has 5`},
		{func(t *Trainer) { t.Param("w", nil, nil) }, `"w" has no weights`},
		{func(t *Trainer) { t.Param("w", w, dw, 2, 4) }, `"w" has 6 weights, but its shape [2 4] has 8`},
		{func(t *Trainer) { t.Param("w", w, dw, -2, -3) }, `shape [-2 -3] has 0`},
		{func(t *Trainer) { t.Param("w", w, dw); t.Param("w", w, dw) }, `two parameters are named "w"`},
		{func(t *Trainer) { t.Param("w", w[:3], dw[:3]); t.Param("v", w[2:], dw[2:]) }, `"v" shares memory with parameter "w"`},
		{func(t *Trainer) { t.Param("w", w, w) }, `"w" uses the same memory for its weights and its gradient`},
		{func(t *Trainer) { t.Param("w", w, dw); t.Average(nil) }, `Average was called with nil`},
		{func(t *Trainer) { x := new(float64); t.Param("w", w, dw); t.Average(x); t.Average(x) }, `Average was called twice`},
		{func(t *Trainer) { t.Weights("w", func(func([]float32)) {}) }, `"w" has no weights`},
		{func(t *Trainer) { t.Param("w", w, dw); t.Keep("f", func() {}) }, `Keep("f"): func() cannot be saved`},
		{func(t *Trainer) { t.Param("w", w, dw); t.Keep("x", 7.0) }, `Keep("x"): float64 cannot be saved`},
		{func(t *Trainer) { t.Param("w", w, dw); t.Keep("x", nil) }, `Keep("x"): the value is nil`},
		{func(t *Trainer) { t.Param("w", w, dw); t.Step() }, "Step was called without a pass"},
		{func(t *Trainer) { t.Param("w", w, dw); t.Ready("w") }, "Ready was called outside of a pass"},
	} {
		tr, err := newCluster(t).join(0, 1)
		if err != nil {
			t.Fatal(err)
		}
		tt.attach(tr)
		for range tr.Shards(testSamples) {
			t.Errorf("%s: a pass", tt.want)
			break
		}
		if err := tr.Close(); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("error %v, want it to say %q", err, tt.want)
		}
	}
}

// Mistakes in the loop end it.
func TestMistakesInTheLoop(t *testing.T) {
	for _, tt := range []struct {
		pass func(t *Trainer)
		want string
	}{
		{func(*Trainer) {}, "a pass ended without Step"},
		{func(t *Trainer) { t.Ready("v") }, `Ready("v"): no parameter with this name`},
		{func(t *Trainer) { t.Ready("w"); t.Ready("w") }, `Ready("w") was called twice`},
		{func(t *Trainer) { t.Step(); t.Step() }, "Step was called without a pass"},
		{func(t *Trainer) { t.Step(); t.Ready("w") }, "Ready was called outside of a pass"},
		{func(t *Trainer) { t.Param("late", make([]float32, 1), make([]float32, 1)); t.Step() }, `Param("late") was called after the first pass`},
		{func(t *Trainer) { t.Keep("late", new(int)); t.Step() }, `Keep("late") was called after the first pass`},
	} {
		tr, err := newCluster(t).join(0, 1)
		if err != nil {
			t.Fatal(err)
		}
		newProgram(0).attach(tr)
		passes := 0
		for range tr.Shards(testSamples) {
			passes++
			tt.pass(tr)
		}
		if err := tr.Close(); err == nil || !strings.Contains(err.Error(), tt.want) || passes != 1 {
			t.Errorf("%d passes, error %v, want it to say %q after one", passes, err, tt.want)
		}
	}
}

// Who takes no last step of a pass, or goes on after the end, is told so at once: nobody waits.
func TestAfterTheEnd(t *testing.T) {
	for _, tt := range []struct {
		name string
		loop func(t *Trainer)
		want string
	}{
		{"Step where gradients only add up", func(t *Trainer) {
			samples := testSamples
			samples.Shard = 5
			for range t.Shards(samples) {
				t.Step()
				t.Step()
			}
		}, "Step was called without a pass"},
		{"no Step where gradients only add up", func(t *Trainer) {
			samples := testSamples
			samples.Shard = 5
			for shard := range t.Shards(samples) {
				if shard.Last {
					t.Step()
				}
			}
		}, "a pass ended without Step"},
		{"Step after Shards", func(t *Trainer) {
			for range t.Shards(testSamples) {
				t.Step()
			}
			t.Step()
		}, "Step was called without a pass"},
		{"Step after Steps", func(t *Trainer) {
			for range t.Steps(3) {
				t.Step()
			}
			t.Step()
		}, "Step was called without a pass"},
		{"no Step in Steps", func(t *Trainer) {
			for range t.Steps(3) {
			}
		}, "a pass ended without Step"},
		{"Close in the loop", func(t *Trainer) {
			for range t.Shards(testSamples) {
				t.Step()
				t.Close()
			}
		}, ""},
		{"Step after Close", func(t *Trainer) {
			for range t.Shards(testSamples) {
				t.Step()
				break
			}
			t.Close()
			t.Step()
		}, "Step was called without a pass"},
		{"Shards after Close", func(t *Trainer) {
			t.Close()
			for range t.Shards(testSamples) {
				t.Step()
			}
		}, "after Close"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tr, err := newCluster(t).join(0, 1)
			if err != nil {
				t.Fatal(err)
			}
			newProgram(0).attach(tr)
			tt.loop(tr)
			if err := tr.Close(); tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("error %v, want it to say %q", err, tt.want)
			}
		})
	}
}

// Slices that the loop has left for others are named: it would go on, and learn alone.
func TestOtherSlices(t *testing.T) {
	for _, tt := range []struct {
		name string
		pass func(s *program, tr *Trainer)
		want string // of the log; empty: nothing
	}{
		{"none", func(*program, *Trainer) {}, ""},
		{"another gradient", func(s *program, _ *Trainer) { s.db = make([]float64, 1) }, `the gradient of "b" is still zero`},
		{"other weights", func(s *program, _ *Trainer) { s.w = slices.Clone(s.w) }, `"w" has not changed`},
	} {
		s := newCluster(t)
		core, logs := observer.New(zap.WarnLevel)
		s.logger = zap.New(core)
		tr, err := s.join(0, 1)
		if err != nil {
			t.Fatal(err)
		}
		st := newProgram(0)
		st.attach(tr)
		for shard := range tr.Shards(testSamples) {
			tt.pass(st, tr)
			st.pass(tr, shard.Samples)
			if tr.Step() {
				st.update()
			}
		}
		if err := tr.Close(); err != nil {
			t.Error(err)
		}
		if all := logs.All(); len(all) > 1 || len(all) == 1 != (tt.want != "") || len(all) == 1 && !strings.Contains(all[0].Message, tt.want) {
			t.Errorf("%s: logged %v, want %q", tt.name, all, tt.want)
		}
	}
}

// Gradients that are means without MeanLoss are refused, since the steps would change with the number of peers.
func TestMeansUnsaid(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for _, means := range []bool{false, true} {
			samples := elastic.Samples{Count: 640, Batch: 64, Epochs: 7}
			c := newCluster(t)

			var wait sync.WaitGroup
			for i := range 2 {
				wait.Go(func() {
					tr, err := c.join(i, 2)
					if err == nil {
						p := newProgram(i)
						p.means = means
						err = p.learn(tr, samples)
					}
					if (err != nil) != means || strings.Contains(fmt.Sprint(err), "loop.MeanLoss()") != means {
						t.Errorf("means %t: peer %d ends with %v", means, i, err)
					}
				})
			}
			wait.Wait()
		}
	})
}

// Peers whose programs differ are told in what.
func TestProgramsThatDiffer(t *testing.T) {
	simulate(t, func(t *testing.T) {
		s := newCluster(t)
		errs := make([]error, 2)
		var wait sync.WaitGroup
		for i := range errs {
			wait.Go(func() {
				tr, err := s.join(i, 2)
				if err != nil {
					errs[i] = err
					return
				}
				st := newProgram(i)
				if i == 1 {
					tr.Keep("more", &st.steps)
				}
				errs[i] = st.learn(tr, testSamples)
			})
		}
		wait.Wait()
		if !slices.ContainsFunc(errs, func(err error) bool { return err != nil && strings.Contains(err.Error(), "Keep was called for") }) {
			t.Errorf("errors %v, want one that says which Keep differs", errs)
		}
	})
}
