package ranks

import (
	"encoding/json"
	"testing"
)

// A call may end just after the script has given up waiting for it.
func TestNoLateRanksIsAList(t *testing.T) {
	var p peer
	for _, overdue := range []*wait{nil, {}} {
		if text, err := json.Marshal(p.lateRanks(t.Context(), overdue)); string(text) != "[]" {
			t.Errorf("got %s, error %v; want []", text, err)
		}
	}
}
