package launcher

import (
	"cmp"
	"fmt"

	"github.com/ringrun/ringrun/elastic"
)

// leastSafeRound is the number of local steps that outlasts most of the memory of an optimizer with the usual momentum.
const leastSafeRound = 8

// roundsCaution returns a note about short rounds of local steps, or "". The peers watch for divergence, but at a high
// learning rate such a run can lose much accuracy without a symptom that they know.
func roundsCaution(worker elastic.Config) string {
	if worker.Local < 2 || worker.Local >= leastSafeRound || cmp.Or(worker.Outer, "auto") != "auto" {
		return ""
	}
	return fmt.Sprintf("-local %d can cost much accuracy if the optimizer has momentum, as Adam does: in that case add -outer average", worker.Local)
}
