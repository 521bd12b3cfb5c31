package autopsy

import (
	"fmt"
	"slices"
	"time"
)

// A Fault is something that went wrong in a run. Examine lists all, and chooses one as the cause.
type Fault struct {
	What   What          `json:"what"`
	Peer   string        `json:"peer"`
	Host   string        `json:"host,omitempty"`
	Time   int64         `json:"time"`
	Text   string        `json:"text"`            // what happened to the peer, or what it did
	Step   uint64        `json:"step,omitempty"`  // in which it was
	Phase  string        `json:"phase,omitempty"` // and what it did there
	WentOn time.Duration `json:"went_on"`         // until the others made a step; 0: they did not
	Also   []string      `json:"also,omitempty"`  // peers to which the same happened

	fatal bool  // the process ended by it
	minor bool  // it follows from another, or does no harm
	until int64 // when it was over; 0: never
}

// A What is the kind of a Fault.
type What string

const (
	Killed     What = "killed"     // by a signal
	OOM        What = "oom"        // by the kernel: out of memory
	Crashed    What = "crashed"    // a panic, or a fatal error of the run-time system
	Exited     What = "exited"     // with a status, without leaving the group
	Vanished   What = "vanished"   // it is gone, and its end was not recorded
	HostGone   What = "host gone"  // with its host, or out of reach
	Frozen     What = "frozen"     // it did not run for a while
	Cut        What = "cut off"    // it ran, but others could not be reached
	Diverged   What = "diverged"   // its state differed from the others'
	Stuck      What = "stuck"      // it kept the others waiting, and did something else
	DiskFull   What = "disk full"  // a checkpoint could not be written: no space
	NoCheck    What = "checkpoint" // …for another reason
	Partition  What = "partition"  // too few could reach each other to go on
	Error      What = "error"      // it ended with an error
	Ended      What = "ended"      // its launcher ended it
	ShortStall What = "slow"       // it kept the others waiting for a while
)

// class is how much a fault explains: 3 is a root cause, 2 may follow from one, 1 is harmless or wanted.
func (f Fault) class() int {
	switch {
	case f.minor || f.What == Ended || f.What == ShortStall:
		return 1
	case f.What == Error || f.What == Partition || f.What == DiskFull || f.What == NoCheck:
		return 2
	}
	return 3
}

// soon is the longest time from one fault to another that follows from it.
const soon = int64(2 * time.Second)

// choose returns the cause, or nil: of the faults of the highest class the last, or the one that it follows
// from. All that come after a fault that was never over follow from it.
func choose(faults []Fault) *Fault {
	most := 0
	for _, f := range faults {
		most = max(most, f.class())
	}
	faults = slices.DeleteFunc(slices.Clone(faults), func(f Fault) bool { return f.class() < most })
	if len(faults) == 0 {
		return nil
	}
	i := len(faults) - 1
	for i > 0 && (faults[i-1].until == 0 || faults[i].Time-faults[i-1].until < soon) {
		i--
	}
	return &faults[i]
}

// add records a fault of a worker.
func (x *analysis) add(p *worker, f Fault) {
	f.Peer, f.Host = p.name, p.host
	f.Text = x.withNames(f.Text)
	x.faults = append(x.faults, f)
}

// doing fills in the step and the phase from the worker's last gauge.
func (p *worker) doing(f Fault) Fault {
	g := p.box.Gauge
	if g.Turn == 0 || g.Phase == "" || p.left() {
		return f
	}
	f.Step, f.Phase = g.Step+1, g.Phase
	switch {
	case g.Bucket > 0 && g.Bucket <= g.Buckets:
		f.Phase += fmt.Sprintf(", bucket %d of %d", g.Bucket, g.Buckets)
	case g.Bucket > 0:
		f.Phase += fmt.Sprintf(", bucket %d", g.Bucket)
	}
	return f
}
