package stats

import (
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

// proportional has the last result of ProportionalSize for each process.
var proportional sync.Map

type sizeReading struct {
	bytes uint64
	until time.Time
}

// restFactor is how many times as long as a reading has taken it is reused. The kernel walks over all pages of the
// process for it, which can hold up that process.
const restFactor = 200

// ProportionalSize returns the proportional set size of a process in bytes, or 0 if it is unknown.
func ProportionalSize(pid int) uint64 {
	began := time.Now()
	if last, ok := proportional.Load(pid); ok && began.Before(last.(sizeReading).until) {
		return last.(sizeReading).bytes
	}

	process, err := procfs.NewProc(pid)
	if err != nil {
		return 0
	}
	sums, err := process.ProcSMapsRollup()
	if err != nil {
		return 0
	}

	proportional.Store(pid, sizeReading{sums.Pss, began.Add(restFactor * time.Since(began))})
	return sums.Pss
}
