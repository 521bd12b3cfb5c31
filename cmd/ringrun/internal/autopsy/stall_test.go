package autopsy

import (
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

// A stuck peer may be ended after it has answered, and before the other has recorded that answer.
func TestStallKeepsTheObservedPhase(t *testing.T) {
	stuck := &worker{name: "p1"}
	stuck.box.Gauge = blackbox.Gauge{Turn: 9, Step: 5, Phase: "waiting", Since: 2990, Time: 2990}
	x := &analysis{workers: []*worker{stuck}, byID: map[string]*worker{"p1-ab1": stuck}}

	x.stall(blackbox.Event{Time: 3000, Step: 5, Text: "p1-ab1 (computing, 1s, no bucket of 1)"}, "p1-ab1")
	if len(x.faults) != 1 || !strings.HasPrefix(x.faults[0].Text, "kept the others waiting: computing") {
		t.Errorf("faults %+v, want one of a peer that computes", x.faults)
	}
}
