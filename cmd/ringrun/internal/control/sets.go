package control

import (
	"fmt"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

// namedSets returns a line of ringrun status for each named set of the run.
func namedSets(answers []runs.Answer) (lines []string) {
	var furthest runs.Answer
	holders := map[string][]string{}
	spent := map[string]*elastic.PrivacySpent{}
	isUnverified := map[string]bool{}
	for _, a := range answers {
		if most := spent[a.Set]; most == nil || (a.Privacy != nil && a.Privacy.Epsilon > most.Epsilon) {
			spent[a.Set] = a.Privacy
		}
		if a.Privacy != nil && a.Privacy.Unverified {
			isUnverified[a.Set] = true
		}
		holders[a.Set] = append(holders[a.Set], a.ID)
		if a.Sets != nil && a.Steps >= furthest.Steps {
			furthest = a
		}
	}

	for _, set := range furthest.Sets {
		line := fmt.Sprintf("set %v has no peer that answers", set)
		if peers := holders[set.Name]; len(peers) > 0 {
			line = fmt.Sprintf("set %v is on %s", set, console.Few(peers))
		}
		if spent[set.Name] != nil {
			most := *spent[set.Name]
			most.Unverified = isUnverified[set.Name]
			line += fmt.Sprintf(", and has spent %v", most)
		}
		lines = append(lines, line)
	}
	if furthest.Secure > 0 {
		lines = append(lines, fmt.Sprintf("secure sums are on: contributions are masked, and each sum covers at least %d sets", furthest.Secure))
	}
	return lines
}
