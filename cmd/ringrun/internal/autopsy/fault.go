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
	Step   uint64        `json:"step,omitempty"`  // the step in progress
	Phase  string        `json:"phase,omitempty"` // the phase of that step
	WentOn time.Duration `json:"went_on"`         // time until the others committed a step; 0 if they did not
	Also   []string      `json:"also,omitempty"`  // other peers with the same fault

	fatal bool  // it ended the process
	minor bool  // it follows from another fault, or is harmless
	until int64 // when it ended; 0: never
}

// A What is the kind of a Fault.
type What string

const (
	Killed     What = "killed"     // by a signal
	OOM        What = "oom"        // by the kernel: out of memory
	Crashed    What = "crashed"    // a panic, or a fatal runtime error
	Exited     What = "exited"     // with a nonzero status, without leaving the group
	Vanished   What = "vanished"   // gone, without an exit record
	HostGone   What = "host gone"  // its host is down or unreachable
	Frozen     What = "frozen"     // it did not run for a while
	Cut        What = "cut off"    // it ran, but could not reach the others
	Diverged   What = "diverged"   // its state differed from the others'
	Stuck      What = "stuck"      // it kept the others waiting, and no step followed
	DiskFull   What = "disk full"  // a checkpoint could not be written: no space
	NoCheck    What = "checkpoint" // …for another reason
	Partition  What = "partition"  // too few peers could reach each other to continue
	Error      What = "error"      // it ended with an error
	Ended      What = "ended"      // it was asked to end
	ShortStall What = "slow"       // it kept the others waiting for a while
)

// class ranks a fault: 3 is a root cause, 2 may follow from one, 1 is harmless or intended.
func (f Fault) class() int {
	switch {
	case f.minor || f.What == Ended || f.What == ShortStall:
		return 1
	case f.What == Error || f.What == Partition || f.What == DiskFull || f.What == NoCheck:
		return 2
	}
	return 3
}

// soon is the longest delay between a fault and its consequence.
const soon = int64(2 * time.Second)

// choose returns the root cause, or nil. Among the faults of the highest class it starts at the last, and
// walks back while the previous fault never ended, or ended less than soon before.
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

// withPhase fills in the fault's step and phase from the worker's last gauge.
func (p *worker) withPhase(f Fault) Fault {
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
