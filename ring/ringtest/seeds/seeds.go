// Package seeds repeats simulations. What happens in one follows from a number, its
// seed, and all simulations of this module have the same two flags:
//
//	go test ./elastic -run TestChaos -seeds 200    play so many
//	go test ./elastic -run TestChaos -seed 17 -v   play this one, and tell its story
//
// One that fails says the command that repeats it. With -short a quarter of the usual seeds is played.
package seeds

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each plays a simulation as subtests, one for each seed.
func Each(t *testing.T, usual int, play func(t *testing.T, seed uint64)) {
	t.Helper()
	for _, seed := range All(usual) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			Note(t, seed)
			play(t, seed)
		})
	}
}

var (
	one  = flag.Uint64("seed", 0, "the only seed that a simulation plays, telling its story")
	many = flag.Int("seeds", 0, "how many seeds a simulation plays; default: as many as is usual for it")
)

// All returns the seeds to play, for a test that does not want them one after the other.
func All(usual int) []uint64 {
	if *one != 0 {
		return []uint64{*one}
	}
	if *many > 0 {
		usual = *many
	} else if testing.Short() {
		usual = (usual + 3) / 4
	}
	all := make([]uint64, usual)
	for i := range all {
		all[i] = uint64(i + 1)
	}
	return all
}

// Told reports whether one seed is played, and everything worth a line.
func Told() bool { return *one != 0 }

// Note says how to repeat a seed if the test fails.
func Note(t testing.TB, seed uint64) {
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("to repeat it: " + command(t.Name(), seed))
		}
	})
}

func command(test string, seed uint64) string {
	test, _, _ = strings.Cut(test, "/")
	return fmt.Sprintf("go test %s -run '^%s$' -v -seed %d", folder(), test, seed)
}

// folder returns the folder of the package under test, seen from that of go.mod.
func folder() string {
	here, err := os.Getwd()
	if err != nil {
		return "."
	}
	for root := here; root != filepath.Dir(root); root = filepath.Dir(root) {
		if _, err := os.Stat(filepath.Join(root, "go.mod")); err == nil {
			return "." + filepath.ToSlash(strings.TrimPrefix(here, root))
		}
	}
	return "."
}
