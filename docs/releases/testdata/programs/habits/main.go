// Habits has wrapped loops with the habits that the manual of 8131332e allows. The argument names one of them.
package main

import (
	"flag"
	"fmt"
	"log"
	"time"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

var (
	dawdles = flag.Bool("dawdle", false, "leave time for a checkpoint after each step")
	forgets = flag.Bool("forget", false, "begin with other weights, so that only a checkpoint can lead to the same result")
)

// habits maps each name to a function that trains, and returns all numbers that depend on the training.
var habits = map[string]func(*bridge.Ring) []float64{
	"per-step":              plain,
	"plain":                 plain,
	"batch-norm":            batchNorm,
	"two-solvers":           twoSolvers,
	"solvers-in-turns":      solversInTurns,
	"solver-for-each-epoch": solverForEachEpoch,
	"one-lasting-solver":    oneLastingSolver,
	"two-trainings":         twoTrainings,
	"schedule":              schedule,
	"totals":                totals,
	"moving-average":        movingAverage,
	"summed-loss":           summedLoss,
	"settings":              settings,
	"early-stop":            earlyStop,
	"thawed-layer":          thawedLayer,
	"graph-for-each-batch":  graphForEachBatch,
	"short-epochs":          shortEpochs,
	"late-break":            lateBreak,
	"step-limit":            stepLimit,
}

func main() {
	flag.Parse()
	train := habits[flag.Arg(0)]
	if train == nil {
		log.Fatal("usage: habits [-dawdle] [-forget] HABIT")
	}

	var options []bridge.RingOption
	if flag.Arg(0) == "per-step" {
		options = append(options, bridge.PerStep(6))
	}
	ring := bridge.MustJoin(options...)
	defer ring.Close()

	result := train(ring)
	ring.Once(func() { fmt.Printf("result: %.9f\n", result) })
}

func dawdle() {
	if *dawdles {
		time.Sleep(200 * time.Millisecond)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
