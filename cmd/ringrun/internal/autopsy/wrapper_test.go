package autopsy

import (
	"testing"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

// TestExitOfAWrapper checks that a peer and the script that has started it count as one worker.
func TestExitOfAWrapper(t *testing.T) {
	report := Examine(Case{
		Boxes: []blackbox.Recording{{Header: blackbox.Header{ID: "p0-a", PID: 11, Began: 2}}},
		Ends:  []blackbox.End{{ID: "p0-a", PID: 10, Began: 1, Time: 3, Status: 1}},
	})
	if len(report.Peers) != 1 || report.Fault == nil || report.Fault.What != Exited {
		t.Errorf("got %d peers and the cause %q, want one peer that has exited", len(report.Peers), report.Cause)
	}
}
