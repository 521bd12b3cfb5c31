package agent

import (
	"encoding/json"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/journal"
)

// EvDied proves that the worker which was started with Event.ID has died with an earlier agent. EvBegan does not prove
// that: it may come from another machine with the same name, while the first one is only cut off.
const EvDied = "died"

// earlierDeaths returns an EvDied for each worker whose start is in the journal in dir, and whose end is not. The
// caller must hold the post of that folder, and must not have started a worker yet.
func earlierDeaths(dir string) (deaths []Event) {
	// A file server also releases the post of a host that is only cut off.
	if !isOnOwnDisk(dir) {
		return nil
	}

	for _, record := range journal.Stored(dir, journal.Lives) {
		var e Event
		if json.Unmarshal(record, &e) != nil {
			continue
		}

		switch e.Kind {
		case EvStarted:
			deaths = append(deaths, Event{Kind: EvDied, Worker: e.Worker, ID: e.ID})
		case EvExited, EvDied:
			deaths = slices.DeleteFunc(deaths, func(death Event) bool { return death.Worker == e.Worker })
		}
	}
	return deaths
}
