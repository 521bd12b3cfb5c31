package simulation

import (
	"os/exec"
	"regexp"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestPlantedFaults builds the peers with one wrong rule at a time. The random jobs of TestSimulation must find each.
func TestPlantedFaults(t *testing.T) {
	const root = "../../../"
	const wrongSamples = "the result is wrong|the audit fails|different weights"
	for name, tt := range map[string]struct{ file, right, wrong, finding string }{
		"any half is a quorum": {
			"membership/internal/consensus/view.go", "return missing == 0 && 2*survivors >= size", "return missing+survivors >= 0",
			"two groups|" + wrongSamples,
		},
		"a broken link stays in the view": {
			"membership/internal/consensus/proposer.go", "p.avoidBrokenLinks(stay)", "",
			"has stood still",
		},
		"a link that keeps breaking stays in the view": {
			"elastic/internal/session/breaks.go", "h.breaks = all.Breaks + 1", "h.breaks = 1",
			"has stood still",
		},
		"votes travel only as datagrams": {
			"membership/gossip.go", "len(b) > maxPacket || g.port.relay.LosesDatagrams(addr)", "len(b) > maxPacket",
			"has stood still|does not begin|result is lost",
		},
		"a sum of a broken ring is applied": {
			"elastic/commit.go", "Weights(w)); err != nil {", "Weights(w)); err != nil && gen.comm.Err() == nil {",
			wrongSamples + "|has stood still|result is lost",
		},
		"a peer that was left out keeps its old state": {
			"elastic/plan.go", "p.Needs[r] = s.Steps != all[source].Steps || s.Sum != all[source].Sum",
			"p.Needs[r] = s.Steps == 0 && s.Sum != all[source].Sum",
			wrongSamples + "|has failed",
		},
		"samples are dealt again although a peer holds their gradient": {
			"elastic/internal/sampler/sampler.go", "assign(without(batch, parts), unit, among)", "assign(batch, unit, among)",
			wrongSamples,
		},
	} {
		t.Run(name, func(t *testing.T) {
			overlay := seeds.Plant(t, root+tt.file, tt.right, tt.wrong)
			ringtest.NeedTier(t, ringtest.Full) // the lower tiers only check that the fault fits the source

			args := []string{"test", "-vet=off", "-overlay", overlay, "-failfast", "-run", "^TestSimulation$", ".", "-seeds", "300"}
			out, _ := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()

			found := regexp.MustCompile(`--- FAIL: TestSimulation/(seed=\d+).*\n.*(` + tt.finding + `)`).FindSubmatch(out)
			if found == nil {
				t.Fatalf("no job reports %q:\n%.3000s", tt.finding, out)
			}
			t.Logf("%s: %s", found[1], found[2])
		})
	}
}
