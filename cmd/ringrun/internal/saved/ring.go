package saved

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
)

func isOfRing(f *elastic.CheckpointFile) bool { return newReader(f.State).magic() == "RRSR" }

var unnamedWeight = regexp.MustCompile(`^unnamed\d+$`)

// asModelFile returns the values of a bridge.Ring in the order and with the names of bridge.Weights: the weights, and then
// the statistics. The untrained variables come last, so a copy of a weight does not take that weight's name.
func asModelFile(values []value) []value {
	var trained, statistics, untrained []value
	for _, v := range values {
		switch {
		case v.isStatistic:
			statistics = append(statistics, v)
		case v.isVariable:
			untrained = append(untrained, v)
		default:
			trained = append(trained, v)
		}
	}

	// A label has the position among the weights of one machine, Step or Frozen, so several weights may have the same.
	for i, v := range trained {
		if unnamedWeight.MatchString(v.label) {
			trained[i].label = fmt.Sprint("unnamed", i)
		}
	}
	return slices.Concat(trained, statistics, untrained)
}

// untrainedMetadata returns metadata that makes the untrained variables optional for weights.Read, or nil if there are none.
// They cannot be left out, because a frozen weight is such a variable too. entries has one entry for each value.
func untrainedMetadata(entries []elastic.CatalogEntry, values []value, prefix string) map[string]string {
	var names []string
	for i, v := range values {
		if name, isWanted := strings.CutPrefix(entries[i].Name, prefix); isWanted && v.isVariable {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}

	text, _ := json.Marshal(names) // it cannot fail for strings
	return map[string]string{weights.UntrainedKey: string(text)}
}
