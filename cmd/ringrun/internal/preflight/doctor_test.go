package preflight

import (
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
)

// Over slow links options are told that help, over fast ones none; and nothing of models that are not known.
func TestAdvise(t *testing.T) {
	for _, tt := range []struct {
		model  model
		rate   float64 // of the slower link, in bytes a second
		status doctor.Status
	}{
		{model{2e6, 100 * time.Millisecond}, 2.4e6, doctor.Warn},
		{model{2e6, 100 * time.Millisecond}, 1e9, doctor.OK},
		{model{params: 2e6}, 2.4e6, ""},
	} {
		x := checkup{model: tt.model}
		for i, name := range []string{"a", "b"} {
			way := doctor.Way{TCP: doctor.Reached, RTT: time.Millisecond, Bandwidth: tt.rate * float64(2-i)}
			x.hosts = append(x.hosts, &host{Host: hosts.Host{Name: name, Slots: 1}, ways: map[int][]doctor.Way{1 - i: {way}}})
		}
		found := x.advise()
		if tt.status == "" {
			if len(found) > 0 {
				t.Errorf("%+v: %+v", tt.model, found)
			}
			continue
		}
		if len(found) != 1 || found[0].Status != tt.status || found[0].Where() != "b → a" {
			t.Fatalf("%+v at %v: %+v", tt.model, tt.rate, found)
		}
		if r := found[0].Remedy; (tt.status == doctor.Warn) != (strings.Contains(r, "-codec int8: ") && strings.Contains(r, "-local ") && !strings.Contains(r, "links")) {
			t.Errorf("at %v: remedy %q", tt.rate, r)
		}
		t.Logf("%+v", found[0])
	}
}
