package agent

import (
	"context"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
)

// A batchJob keeps a Slurm job from holding its nodes in vain after one has failed.
//
// The first node has the batch script, and with it the launcher or the srun that carries the launchers' output. While
// that node is lost the workers go on, their output takes a detour, and the job is ended after the last of them.
// Workers that have lost their majority for good are stopped, whichever nodes have failed.
//
// Outside of a batch job with several nodes the agent has a nil *batchJob, whose methods report no loss.
type batchJob struct {
	job      *slurm.Job
	agent    *agent
	term     uint64 // of the launcher that depends on the first node
	detour   *detour
	progress *progress

	checking sync.Mutex // held while the detour is opened or closed
}

const (
	batchTick  = time.Second
	batchPause = 5 * time.Second  // between two questions to Slurm
	stuckTime  = 30 * time.Second // for which workers may wait for peers in a job that has lost nodes
)

// watchBatchJob sets a.batch if the agent runs in such a job.
func (a *agent) watchBatchJob(term uint64) (stop func()) {
	job := slurm.Current()
	if job == nil {
		return func() {}
	}
	a.batch = &batchJob{job: job, agent: a, term: term, detour: newDetour(a.hub.record), progress: newProgress()}

	ctx, cancel := context.WithCancel(context.Background())
	var watching sync.WaitGroup
	watching.Go(func() { a.batch.watch(ctx) })
	return func() {
		cancel()
		watching.Wait()
	}
}

// beforeChange is called before the start or the end of a worker is sent.
func (b *batchJob) beforeChange(e Event) {
	// A launcher on this node exits after its last worker, and then nothing would be left to end the job.
	if b != nil && e.Kind == EvExited && b.progress.isLast(e) {
		b.checkFirstNode()
	}
}

// send passes an event on to the journal, through the detour.
func (b *batchJob) send(e Event) {
	b.detour.send(e)
	b.progress.observe(e, time.Now())
}

// hasLostFirstNode reports whether the workers are going on without the first node.
func (b *batchJob) hasLostFirstNode() bool { return b != nil && b.detour.isOpen() }

// checkFirstNode is like hasLostFirstNode, but first looks at that node, which may take some seconds.
func (b *batchJob) checkFirstNode() (isLost bool) {
	if b == nil {
		return false
	}
	b.checking.Lock()
	defer b.checking.Unlock()

	ctx := context.Background() // package slurm has its own timeouts
	if !b.detour.isOpen() && b.job.FirstNodeIsLost(ctx) {
		file, _ := b.job.OpenOutput(ctx) // without a file the workers still go on
		b.agent.hub.bar(b.term)
		b.detour.open(file)
		b.note("the first node of the job does not answer. The workers here continue without it")
	}
	return b.detour.isOpen()
}

func (b *batchJob) note(format string, args ...any) {
	b.agent.note("node %s: "+format, append([]any{b.job.Node()}, args...)...)
}

func (b *batchJob) watch(ctx context.Context) {
	for range proc.Ticks(ctx, batchTick) {
		if b.progress.takeAlarm() && !b.job.FirstNodeAnswers(ctx) && ctx.Err() == nil {
			b.checkFirstNode()
		}

		isLost := b.hasLostFirstNode()
		isStuck := b.progress.stuckFor(time.Now(), isLost) > stuckTime
		if isStuck && b.job.HasShrunk(ctx) {
			b.stopWorkers(ctx)
		}
		if isLost {
			b.carryOn(ctx)
		}
		if isLost || isStuck {
			_ = proc.Sleep(ctx, batchPause)
		}
	}
}

// carryOn closes the detour if the first node is back. Otherwise it ends the job if no worker is left.
func (b *batchJob) carryOn(ctx context.Context) {
	outcome, isIdle := b.progress.outcome()
	if isIdle {
		hide := outcome.Show()
		defer hide()
	}

	for !b.job.FirstNodeIsBack(ctx) {
		if now, _ := b.progress.outcome(); !isIdle || now != outcome { // a replacement may have started
			return
		}
		b.job.TryToEnd(ctx, outcome, b.note)
		if proc.Sleep(ctx, batchPause) != nil {
			return
		}
	}

	b.note("the first node answers again")
	b.checking.Lock()
	defer b.checking.Unlock()
	b.detour.close()
	b.agent.hub.bar(0)
}

// stopWorkers drains the workers, so that they write a last checkpoint, and kills what is left after their grace.
func (b *batchJob) stopWorkers(ctx context.Context) {
	const why = "because Slurm had taken the nodes of its peers out of the job"

	b.note("the workers wait for peers whose nodes Slurm has taken out of the job, so they are stopped")
	b.progress.giveUp()
	stoppedAt := time.Now()
	b.agent.signal(syscall.SIGTERM, nil, why)

	for range proc.Ticks(ctx, batchTick) {
		if _, isIdle := b.progress.outcome(); isIdle {
			return
		}
		if b.agent.isStopOverdue(stoppedAt, time.Now()) {
			b.agent.signal(syscall.SIGKILL, nil, why)
		}
	}
}

// starts notes the options of a worker that is about to start.
func (b *batchJob) starts(s Start) {
	if b != nil {
		b.detour.setFormat(value(s.Env, "RINGRUN_LOG_FORMAT"))
	}
}
