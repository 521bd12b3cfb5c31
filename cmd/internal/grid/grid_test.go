package main

import (
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

var generatedGrid = sync.OnceValues(func() (grid, error) { return parse(nil) })

func usualGrid(t *testing.T) grid {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	g, err := generatedGrid()
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func train(t *testing.T, g grid, options, optimizer string) result {
	t.Helper()
	r, err := g.trainCell(t.Context(), cell{options, optimizer, 2})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// TestGrid runs a few cells in the merge tier, and all cells of two peers in the full tier.
func TestGrid(t *testing.T) {
	g := usualGrid(t)
	g.peers = []int{2}
	if !ringtest.InTier(ringtest.Full) {
		g.rows = []string{"-local 4", "-local 64", "-codec int4"}
		g.optimizers = []string{"momentum"}
	}
	if err := g.run(t.Context(), t.Output()); err != nil {
		t.Error(err)
	}
}

func TestRoundsKeepTheAccuracyAtHighRates(t *testing.T) {
	g := usualGrid(t)
	g.epochs = 5
	g.rateScale = 3
	for _, optimizer := range []string{"momentum", "adamw"} {
		plain, r := train(t, g, "", optimizer), train(t, g, "-local 8", optimizer)
		if r.accuracy < plain.accuracy-tolerance || len(r.warnings) > 0 {
			t.Errorf("%s: accuracy %v, and %v without -local; warnings %q", optimizer, r.accuracy, plain.accuracy, r.warnings)
		}
	}
}

func TestHealthyMomentumGetsNoWarning(t *testing.T) {
	g := usualGrid(t)
	g.epochs = 5
	for optimizer, options := range map[string]string{"sgd": "-local 2", "momentum": "-local 16", "adamw": "-local 6"} {
		if r := train(t, g, options+" -outer nesterov", optimizer); len(r.warnings) > 0 {
			t.Errorf("%s with %s: warnings %q", options, optimizer, r.warnings)
		}
	}
}

func TestBadArguments(t *testing.T) {
	for _, args := range []string{"-n 0", "-optimizers lion", "-epochs 0", "extra", "-mnist " + t.TempDir()} {
		if _, err := parse(strings.Fields(args)); err == nil {
			t.Errorf("%s is accepted", args)
		}
	}
}
