// Batches trains a small Gorgonia model in a loop that cuts its own batches. The argument names a case of cases.txt.
package main

import (
	"log"
	"os"

	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

var cases = map[string]func(){
	"plain":                         withRing(plain),
	"unseeded-adam-with-best-model": withRing(unseededAdamWithBestModel),
	"two-models-with-summed-loss":   withRing(twoModelsWithSummedLoss),
	"noise":                         withRing(noise),
	"dropout":                       withRing(dropout),
	"batch-norm":                    withRing(batchNorm),
	"writes":                        withRing(writes),
	"compared-rows":                 withRing(comparedRows),
	"clipped-sums":                  withRing(clippedSums),
	"kept-counters":                 withRing(keptCounters),

	"unsynced-batch-norm": withRing(batchNorm, bridge.UnsyncedBatchNorm()),
	"noise-of-the-rank":   withRing(noiseOfTheRank, bridge.RandomInputs()),
	"noise-of-the-clock":  withRing(noiseOfTheClock, bridge.RandomInputs()),
	"no-vm":               withRing(noVM),
	"unkept-counter":      withRing(unkeptCounter),
	"unkept-rate":         withRing(unkeptRate),
	"unkept-cursor":       withRing(unkeptCursor),
	"unkept-velocity":     withRing(unkeptVelocity),
	"unkept-average":      withRing(unkeptAverage),
	"unkept-best-loss":    withRing(unkeptBestLoss),
	"own-vocabulary":      ownVocabulary,
}

func main() {
	if len(os.Args) != 2 || cases[os.Args[1]] == nil {
		log.Fatal("usage: batches CASE, with a case of cases.txt")
	}
	cases[os.Args[1]]()
}

func withRing(train func(*bridge.Ring), options ...bridge.RingOption) func() {
	return func() {
		ring := bridge.MustJoin(options...)
		train(ring)
		check(ring.Close())
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
