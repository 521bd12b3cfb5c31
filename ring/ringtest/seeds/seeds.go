// Package seeds runs randomized simulations reproducibly. A seed determines all that happens in
// a simulation.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// All simulations of this module take the same two flags:
//
//	go test ./elastic -run TestChaos -seeds 200    run 200 seeds
//	go test ./elastic -run TestChaos -seed 17 -v   run only seed 17, and log its events
//
// A failing seed logs the command that repeats it. With -short a quarter of the usual seeds run.
package seeds

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each runs play as a subtest for each seed; usual is the default number of seeds.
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
	one  = flag.Uint64("seed", 0, "the only seed that a simulation plays, logging each event")
	many = flag.Int("seeds", 0, "how many seeds a simulation plays; default: as many as is usual for it")
)

// All returns the seeds to run, for a test that schedules them itself.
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

// Told reports whether -seed has selected one seed, so that the simulation should log every event.
func Told() bool { return *one != 0 }

// Note logs the command that repeats a seed if the test fails.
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

// folder returns the directory of the package under test, relative to that of go.mod.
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
