package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"syscall"
	"time"
)

// No benchmark waits for a rival without a deadline. Libraries that poll can take minutes where their processes outnumber
// the processors, and some never exit.

// ErrDeadline reports a rival that was stopped because it took too long.
var ErrDeadline = errors.New("no result in time")

func tooLate(patience time.Duration) error {
	return fmt.Errorf("%w, so it was stopped after %v", ErrDeadline, patience.Round(time.Second))
}

// patience returns how long a rival may take for one size.
func (s Sweep) patience(peers int) time.Duration {
	const startup, perMegabyte = 10 * time.Second, 100 * time.Millisecond
	largest := slices.Max(append([]int{0}, s.Sizes...))
	rounds := time.Duration(s.Rounds*(s.MaxTries+1)) * (2*s.MinTime + disturbance) // if all are disturbed
	return startup + rounds + time.Duration(peers*(1+largest>>20))*perMegabyte
}

// rivalCommand returns a command whose processes end with ctx. They get SIGTERM first, on which mpirun ends its ranks.
func rivalCommand(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second
	return cmd
}

// A watchedOutput collects what a rival prints, and gives it up when its next result is overdue.
type watchedOutput struct {
	text     bytes.Buffer
	patience time.Duration
	timer    *time.Timer
	missing  int // results
}

// exitTime is how long a rival may live after its last result. MPICH over TCP sometimes hangs there.
const exitTime = 2 * time.Second

func newWatchedOutput(results int, patience time.Duration, giveUp context.CancelCauseFunc) *watchedOutput {
	timer := time.AfterFunc(patience, func() { giveUp(tooLate(patience)) })
	return &watchedOutput{patience: patience, timer: timer, missing: results}
}

func (w *watchedOutput) Write(b []byte) (int, error) {
	if results := bytes.Count(b, []byte("}\n")); results > 0 {
		if w.missing -= results; w.missing <= 0 {
			w.patience = exitTime
		}
		w.timer.Reset(w.patience)
	}
	return w.text.Write(b)
}
