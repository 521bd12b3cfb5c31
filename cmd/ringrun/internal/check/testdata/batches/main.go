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

	"summed-loss":         withRing(summedLoss),
	"divided-mean":        withRing(dividedMean),
	"compared-rows":       withRing(comparedRows),
	"unsynced-batch-norm": withRing(batchNorm, bridge.UnsyncedBatchNorm()),
	"no-batch-size":       withRing(noBatchSize),
	"schedule-by-batch":   withRing(scheduleByBatch),
	"rate-from-counter":   withRing(rateFromCounter),
	"rate-on-wrapper":     withRing(rateOnWrapper),
	"clipped-batches":     withRing(clippedBatches),
	"skipped-batches":     withRing(skippedBatches),
	"stray-gradients":     withRing(strayGradients),
	"unkept-rate":         withRing(unkeptRate),
	"unkept-best-loss":    withRing(unkeptBestLoss),
	"cursor":              withRing(cursor),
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
