package finetune

import "fmt"

// Which options of DistributedDataParallel are the fastest depends on the model, the machine and the link. So the way
// "tuned" tries several before it is measured.

// ddpOptions are the options that are tried. The zero value has torch's defaults.
type ddpOptions struct {
	BucketMB int  `json:"bucket_mb"`
	Zero     bool `json:"zero"` // ZeroRedundancyOptimizer divides the update among the workers
}

var triedOptions = []ddpOptions{{}, {BucketMB: 1}, {BucketMB: 5}, {Zero: true}}

// Candidates returns the variants of a way, of which the fastest is to be measured. It returns nil if there is no choice.
func (w Way) Candidates(job Job) (candidates []Way) {
	// The emulated work has a fixed bucket size, and its update takes no time.
	if !w.tuned || w.backend != "ddp" || job.script != "step.py" || job.Net == Emulated.Net {
		return nil
	}

	for _, options := range triedOptions {
		w.ddp = options
		candidates = append(candidates, w)
	}
	return candidates
}

// Options describes one of the Candidates.
func (w Way) Options() string {
	switch {
	case w.ddp.Zero:
		return "ZeroRedundancyOptimizer"
	case w.ddp.BucketMB > 0:
		return fmt.Sprintf("buckets of %d MB", w.ddp.BucketMB)
	}
	return "default buckets"
}
