package ringtest

import (
	"flag"
	"testing"
)

type skipRecorder struct {
	testing.TB
	skipped bool
}

func (r *skipRecorder) Skipf(string, ...any) { r.skipped = true }

func TestNeedTier(t *testing.T) {
	run := flag.Lookup("test.run").Value
	defer run.Set(run.String())

	for _, tt := range []struct {
		variable, run string
		last          Tier // the last tier that runs
	}{
		{"", "", Quick},
		{"merge", "", Merge},
		{"full", "", Full},
		{"soak", "", Soak},
		{"", "TestOne", Soak},
		{"quick", "TestOne", Quick},
	} {
		t.Setenv(tierVariable, tt.variable)
		if err := run.Set(tt.run); err != nil {
			t.Fatal(err)
		}

		for tier := Quick; tier <= Soak; tier++ {
			recorder := &skipRecorder{TB: t}
			NeedTier(recorder, tier)
			if want := tier > tt.last; recorder.skipped != want {
				t.Errorf("TEST_TIER=%s -run=%s: a %s test is skipped: %v, want %v", tt.variable, tt.run, tierNames[tier], recorder.skipped, want)
			}
		}
	}
}

func TestMisspelledTier(t *testing.T) {
	t.Setenv(tierVariable, "ful")
	defer func() {
		if recover() == nil {
			t.Error("TEST_TIER=ful is accepted")
		}
	}()
	InTier(Merge)
}
