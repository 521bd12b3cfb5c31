package ringtest

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"
)

// A Tier is a set of ringrun's own tests, and includes the tiers before it. The environment variable TEST_TIER selects
// one by its name; see docs/internals/contributing.md.
type Tier int

const (
	// Quick is the default. Its tests need only Go, and take a moment each.
	Quick Tier = iota

	// Merge must pass before a change lands. Its tests may need root, other programs, or the git history.
	Merge

	// Full has the long tests, and the long forms of the others.
	Full

	// Soak needs hours and a quiet machine. Only its tests may check how long something takes.
	Soak
)

const tierVariable = "TEST_TIER"

var tierNames = []string{Quick: "quick", Merge: "merge", Full: "full", Soak: "soak"}

// InTier reports whether this tier or a later one is selected, for a test that has a longer form there.
func InTier(tier Tier) bool {
	name := cmp.Or(os.Getenv(tierVariable), tierNames[Quick])
	selected := slices.Index(tierNames, name)
	if selected < 0 {
		panic(fmt.Sprintf("%s is %q, want one of %q", tierVariable, name, tierNames))
	}
	return Tier(selected) >= tier
}

// NeedTier skips a test unless this tier or a later one is selected. If TEST_TIER is not set, a test that is asked for
// with -run is not skipped.
func NeedTier(t testing.TB, tier Tier) {
	t.Helper()
	isAskedFor := os.Getenv(tierVariable) == "" && flag.Lookup("test.run").Value.String() != ""
	if !isAskedFor && !InTier(tier) {
		t.Skipf("belongs to the %s tier", tierNames[tier])
	}
}
