package elastic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/ending"
	"github.com/ringrun/ringrun/elastic/internal/statedir"
	"go.uber.org/zap"
)

// This file writes the checkpoint with which a peer leaves, and gives a stop the time for that.

// lastCheckpoint is the progress of that checkpoint. Any goroutine may read it.
type lastCheckpoint struct {
	isWriting, hasEnded atomic.Bool
	failure             atomic.Pointer[error]
}

// The values of Status.LastCheckpoint.
const (
	CheckpointDue     = "due"
	CheckpointWriting = "writing"
)

// failureShown is for how long a stopped peer stays after a failure, so that ringrun stop sees that in its Status.
const failureShown = time.Second

// describeLastCheckpoint fills in that part of this peer's Status.
func (m *member) describeLastCheckpoint(s *Status) {
	last := &m.disk.last
	if failure := last.failure.Load(); failure != nil {
		s.Unsaved = (*failure).Error()
	}

	switch {
	case m.cfg.Checkpoint.Dir == "" || s.Steps == 0 || last.hasEnded.Load():
	case last.isWriting.Load():
		s.LastCheckpoint = CheckpointWriting
	default:
		s.LastCheckpoint = CheckpointDue
	}
}

// writesFinalCheckpoint reports whether this peer writes a checkpoint of the last committed step before Run
// returns. err is the result of training.
func writesFinalCheckpoint(m *member, err error) bool {
	// The state must be consistent. After an error it is so only if no update was in progress, and the run was
	// cancelled or the program has declared the state intact.
	cancelled := errors.Is(err, context.Canceled) || errors.Is(err, ErrGrace)
	consistent := err == nil || errors.Is(err, ErrDrained) || ((cancelled || m.replica.intact) && !m.replica.applying)
	gen := m.current()
	if !consistent || gen == nil {
		return false
	}

	// One peer of each host writes. So does a drained peer whose ring broke or that has waited in vain, since the other
	// peers may be dead or hang.
	return gen.writesCheckpoints || errors.Is(err, ErrGrace) || (m.ending.Phase() == ending.Drained && !gen.retired.Load())
}

// close waits for the last write and releases the folder. If well is set, it first writes a final checkpoint.
func (d *disk) close(m *member, well bool) {
	d.writeLast(m, well)
	d.folder.Release(mayGoOnElsewhere(m))
}

// writeLast is close without releasing the folder.
func (d *disk) writeLast(m *member, well bool) {
	if d.Dir == "" || d.last.failure.Load() != nil {
		return
	}
	d.last.isWriting.Store(true)
	defer d.last.hasEnded.Store(true)

	steps := m.sampler.Steps
	err := d.Wait()
	if !well || steps == 0 {
		return
	}
	if err == nil && steps > d.Written() {
		if err = d.save(m); err == nil {
			err = d.Wait()
		}
		if err == nil {
			err = d.Failure()
		}
	}
	if steps <= d.Written() {
		m.emit(event.Event{Kind: event.LastCheckpoint, Steps: steps})
		return
	}

	err = d.rescue(steps, err)
	d.last.failure.Store(&err)
	m.emit(event.Event{Kind: event.LastCheckpoint, Steps: steps, Error: err.Error()})
	if m.drained.Err() != nil {
		time.Sleep(failureShown)
	}
}

// rescue tries another disk for the last checkpoint, and returns the error that says what is lost.
func (d *disk) rescue(steps uint64, cause error) error {
	lost := fmt.Sprintf("all %d steps are lost", steps)
	if written := d.Written(); written > 0 {
		lost = fmt.Sprintf("steps %d to %d are lost", written+1, steps)
	}

	path, err := statedir.Path("rescued")
	if err == nil {
		path, err = d.Rescue(path)
	}
	if err == nil {
		lost += fmt.Sprintf(", unless you make room and move %s there", path)
	} else {
		d.Logger.Debug("the last checkpoint cannot be written elsewhere either", zap.Error(err))
	}
	return fmt.Errorf("the last checkpoint cannot be written into %s (%w), so %s", d.Dir, cause, lost)
}

// checkSaved returns the failure of the last checkpoint if the run must fail for it. A launcher judges that itself, since
// it knows whether another host has written one.
func (d *disk) checkSaved(m *member, othersContinue bool) error {
	failure := d.last.failure.Load()
	if failure == nil || othersContinue || m.cfg.Report != io.Discard {
		return nil
	}
	return fmt.Errorf("elastic: %w", *failure)
}

// warnLostSteps warns, on one peer, of steps that are in no checkpoint.
func (d *disk) warnLostSteps(steps uint64, gen *generation) {
	switch lost := steps - min(d.Written(), steps); {
	case gen == nil || lost == 0 || d.last.failure.Load() != nil:
	case d.Dir != "" && gen.writesCheckpoints:
		d.Logger.Warn(fmt.Sprintf("%d steps since the last checkpoint are lost", lost))
	case d.Dir == "" && gen.rank == 0:
		d.Logger.Warn(fmt.Sprintf("the run ends after step %d, and there is no checkpoint of it (ringrun -checkpoint DIR writes checkpoints)", steps))
	}
}

// watchDrain drains this peer when Config.Drain is closed, and cancels the run if draining exceeds Config.Grace.
func (m *member) watchDrain(ctx context.Context, cancel context.CancelCauseFunc) {
	select {
	case <-m.cfg.Drain:
		m.drain()
	case <-m.drained.Done():
	case <-ctx.Done():
		return
	}

	// The drain has begun. Run cancels ctx if it completes in time.
	if m.cfg.Patient && m.cfg.Checkpoint.Dir != "" && m.current() != nil {
		m.awaitStep(ctx)
	}
	select {
	case <-time.After(m.cfg.Grace):
		cancel(fmt.Errorf("%w: no step has ended within the grace period of %v (-grace)", ErrGrace, m.cfg.Grace))
	case <-ctx.Done():
	}
}

// awaitStep returns when this peer has waited for the others for twice its longest step. Its own computing does not count,
// since it can save nothing before the program returns.
func (m *member) awaitStep(ctx context.Context) {
	const pause = 50 * time.Millisecond
	for waited := time.Duration(0); waited <= 2*m.monitor.LongestStep(); {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		if phase := Phase(m.monitor.Read().Phase); phase != Computing && phase != Applying {
			waited += pause
		}
	}
}
