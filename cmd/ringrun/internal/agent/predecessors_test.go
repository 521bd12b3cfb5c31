package agent

import (
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/journal"
)

func TestEarlierDeaths(t *testing.T) {
	dir := t.TempDir()
	if !isOnOwnDisk(dir) {
		t.Skip("the temporary folder may be on a file server")
	}
	if deaths := earlierDeaths(dir); len(deaths) > 0 {
		t.Errorf("a blank disk proves %+v", deaths)
	}

	written := journal.Open(dir, journal.DefaultBounds, 1, 0)
	for _, e := range []Event{
		{Kind: EvStarted, Worker: 1, ID: "reported"},
		{Kind: EvBegan},
		{Kind: EvDied, Worker: 1, ID: "reported"},
		{Kind: EvStarted, Worker: 2, ID: "exited"},
		{Kind: EvExited, Worker: 2},
		{Kind: EvStarted, Worker: 2, ID: "running"},
	} {
		written.Append(classOf(e), encode(e))
	}
	written.Close()

	if deaths := earlierDeaths(dir); len(deaths) != 1 || deaths[0].ID != "running" {
		t.Errorf("got %+v, want only the worker that was running", deaths)
	}
}
