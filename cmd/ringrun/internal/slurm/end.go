package slurm

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// When the first node of a job with --no-kill fails, Slurm only takes that node out. The batch script is gone, so
// nothing would end the job before its time limit. The agents on the other nodes do that, once no worker is left.
//
// They need no shared disk for it. An agent without workers shows its Outcome as the name of its process, and reads
// the names of the other agents through srun. Of the nodes that have such an agent, the first one acts.

// An Outcome is how the workers of one agent have ended.
type Outcome string

// The outcomes are names of processes, which have at most 15 bytes.
const (
	Finished Outcome = "rr-finished" // they have made all steps
	Stopped  Outcome = "rr-stopped"  // the user has ended them
	Failed   Outcome = "rr-failed"
)

// Show renames this process after the outcome, until hide is called.
func (o Outcome) Show() (hide func()) {
	const nameFile = "/proc/self/comm" // Slurm runs on Linux only, where a process may always write it

	old, _ := os.ReadFile(nameFile)
	_ = os.WriteFile(nameFile, []byte(o), 0)
	return func() { _ = os.WriteFile(nameFile, []byte(strings.TrimSpace(string(old))), 0) }
}

const (
	busyWait  = 30 * time.Second // for the workers of a node to end, in one attempt
	yieldTime = 30 * time.Second // for an earlier node to end the job
)

// agentsScript prints the names of a job's agents on one node. It first waits some seconds for all to show an outcome.
const agentsScript = `
names() {
	for f in $(grep -lszx SLURM_JOB_ID=%s /proc/[0-9]*/environ); do
		grep -qszx _agent "${f%%environ}cmdline" && sed 's/^/agent=/' "${f%%environ}comm" 2>/dev/null
	done
}
left=%d
while [ $left -gt 0 ] && names | grep -qv '^agent=rr-'; do sleep 1; left=$((left - 1)); done
names
exit 0`

// TryToEnd cancels or requeues a job that has lost its first node, unless it is too early for that. The caller has no
// workers, and repeats the call until Slurm ends it. note reports what happens to the job.
func (j *Job) TryToEnd(ctx context.Context, own Outcome, note func(string, ...any)) {
	s, err := j.status(ctx)
	if err != nil || !s.isBatch {
		return
	}

	// A node that is only cut off sees a silent first node too, but it cannot have finished the run.
	isSure := s.lacksFirstNode() || (own == Finished && !j.FirstNodeAnswers(ctx))
	if !isSure {
		return
	}
	outcomes, ok := j.collectOutcomes(ctx, s)
	if !ok {
		return
	}
	outcomes = append(outcomes, own)

	result := "the run is unfinished"
	switch {
	case slices.Contains(outcomes, Finished):
		result = "all steps are done"
	case slices.Contains(outcomes, Failed) && s.mayRequeue:
		note("%s, and its batch script was lost with node %s: job %s is requeued", result, s.firstNode, j.ID)
		_, err := j.run(ctx, "scontrol", "requeue", j.ID)
		if err == nil {
			return
		}
		note("scontrol requeue: %v", err)
	}

	note("%s. The batch script was lost with node %s, so job %s is cancelled to free its other nodes", result, s.firstNode, j.ID)
	if _, err := j.run(ctx, "scancel", "--state=RUNNING", j.ID); err != nil { // another agent may have requeued it
		note("scancel: %v", err)
	}
}

// collectOutcomes returns the outcomes of all agents that are left. It returns false if a node still has workers or
// cannot be asked, or if an earlier node will end the job.
func (j *Job) collectOutcomes(ctx context.Context, s status) (all []Outcome, ok bool) {
	script := fmt.Sprintf(agentsScript, proc.Quote(j.ID), int(busyWait.Seconds()))
	for i, node := range s.nodes {
		if node == s.firstNode {
			continue
		}
		text, err := j.runOn(ctx, node, script, busyWait+commandWait)
		if err != nil {
			return nil, false
		}

		for word := range strings.FieldsSeq(text) {
			name, isAgent := strings.CutPrefix(word, "agent=") // the site's prolog may print too
			if !isAgent {
				continue
			}
			outcome := Outcome(name)
			if !slices.Contains([]Outcome{Finished, Stopped, Failed}, outcome) {
				return nil, false
			}
			if i < slices.Index(s.nodes, j.node) && (outcome == Finished || s.lacksFirstNode()) {
				_ = proc.Sleep(ctx, yieldTime)
				return nil, false
			}
			all = append(all, outcome)
		}
	}
	return all, true
}

const watchEvery = 30 * time.Second

// WatchStart requeues the job if it loses its first node before ctx ends. It is for a task that has no agent yet.
func (j *Job) WatchStart(ctx context.Context) {
	for range proc.Ticks(ctx, watchEvery) {
		j.TryToEnd(ctx, Failed, func(string, ...any) {}) // the task's output went through the first node
	}
}
