package loop

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A gradient of one peer is no number in one step. Nobody learns that, and it is said whose it was; a
// loop that looks for it itself still sees it.
func TestNotFinite(t *testing.T) {
	for name, tt := range map[string]struct {
		looks bool
		codec string
		opts  []Option
	}{
		"unaware":      {},
		"looks itself": {looks: true},
		"int8":         {codec: "int8"},
		"topk":         {codec: "topk:0.5,warmup=0"},
		"local steps":  {opts: []Option{Local(5)}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				core, logs := observer.New(zap.InfoLevel)
				s := newCluster(t)
				s.codec, s.logger = tt.codec, zap.New(core)
				seen := make([]int, 2)
				all := s.together(2, testSamples, func(s *program) {
					me := int(s.b[0])
					s.spoil = func(pass int) float64 {
						if pass == 7 && me == 1 {
							return math.Inf(1)
						}
						return 0
					}
					if tt.looks {
						s.skip = func() bool {
							if x := float64(s.dw[3]); math.IsNaN(x) || math.IsInf(x, 0) {
								seen[me]++
								return true
							}
							return false
						}
					}
				}, tt.opts...)
				if far := all[0].distance(newProgram(0)); !(far > 0.1 && far < 10) {
					t.Errorf("ends with %s", all[0].state())
				}
				if tt.looks && (seen[0] != 1 || seen[1] != 1) {
					t.Errorf("the loops have seen it %v times, want once each", seen)
				}
				said := 0
				for _, l := range logs.All() {
					if strings.Contains(l.Message, `the gradient of "w" on p1 was not finite`) {
						said++
					}
				}
				if said == 0 || said > 2 {
					t.Errorf("said %d times whose gradient it was: %v", said, logs.All())
				}
			})
		})
	}
}

// If no step brings anything any more, the run ends, and says why.
func TestNeverFinite(t *testing.T) {
	s := newCluster(t)
	tr, err := s.join(0, 1)
	if err != nil {
		t.Fatal(err)
	}
	st := newProgram(0)
	st.spoil = func(pass int) float64 { return math.NaN() }
	err = st.learn(tr, elastic.Samples{Count: 100, Batch: 10, Epochs: 5})
	if err == nil || !strings.Contains(err.Error(), `the gradient of "w" on p0 was not finite`) || st.distance(newProgram(0)) != 0 {
		t.Errorf("ends with %s and error %v", st.state(), err)
	}
}

// A program that resumes, keeps nothing, and has an update that is not plain SGD is told what begins anew.
func TestHintAfterACheckpoint(t *testing.T) {
	dir := t.TempDir()
	for epochs := 1; epochs <= 2; epochs++ {
		core, logs := observer.New(zap.WarnLevel)
		cfg := elastic.Config{
			Membership: membership.Config{ID: fmt.Sprint("p", epochs), Run: t.Name(), Secret: []byte("a secret of the test"), Found: true},
			Size:       1, Checkpoint: elastic.Checkpoint{Dir: dir, Every: 3}, Logger: zap.New(core),
		}
		tr, err := Join(t.Context(), With(cfg))
		if err != nil {
			t.Fatal(err)
		}
		w, dw := []float32{0, 0}, []float32{0, 0}
		tr.Param("w", w, dw)
		for range tr.Shards(elastic.Samples{Count: 10, Batch: 2, Epochs: epochs}) {
			dw[0], dw[1] = 1, 1
			if tr.Step() {
				w[0] -= dw[0]
				w[1] -= 2 * dw[1]
			}
		}
		if err := tr.Close(); err != nil {
			t.Fatal(err)
		}
		if n := logs.FilterMessageSnippet("has given nothing to Keep").Len(); n != epochs-1 {
			t.Errorf("run %d: said %d times: %v", epochs, n, logs.All())
		}
	}
}
