// Package proc starts child processes that die with their parent (guard.go), pins them to processors, and
// identifies processes despite reused IDs. It also has the small helpers for signals, waiting and shell
// quoting that all of ringrun uses.
package proc

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership/settings"
	"golang.org/x/sys/unix"
)

// A Process is identified by its ID and its start time, because the ID may be reused. The zero value is no
// process.
type Process struct {
	PID   int    `json:"pid,omitempty"`
	Start uint64 `json:"start,omitempty"`
}

// Identify returns the process that has this ID now.
func Identify(pid int) Process {
	start, _, _ := blackbox.StartOf(pid) // if the system has no start times, Lives is always false
	return Process{pid, start}
}

// Lives reports whether the process exists and is not a zombie.
func (p Process) Lives() bool {
	start, state, ok := blackbox.StartOf(p.PID)
	return p.PID > 0 && ok && start == p.Start && state != "Z" && state != "X"
}

// Signal sends a signal to the process, if it still lives.
func (p Process) Signal(s syscall.Signal) {
	if p.Lives() {
		_ = syscall.Kill(p.PID, s)
	}
}

// RunGuarded runs cmd in its own process group, which is killed when cmd's context ends or this process dies.
func RunGuarded(cmd *exec.Cmd, g *Guard) error {
	InGroup(cmd)
	if err := g.Start(cmd); err != nil {
		return err
	}
	defer g.Release(cmd.Process.Pid)
	return cmd.Wait()
}

// FailureCause returns the error for a command that has failed: the cause of ctx, else the command's last line
// on stderr, else err.
func FailureCause(ctx context.Context, err error, stderr []byte) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if last := LastLine(stderr); last != "" {
		return errors.New(last)
	}
	return err
}

const (
	OrphanGrace = 500 * time.Millisecond // from SIGTERM to SIGKILL when the launcher is gone
	KillWait    = time.Second            // how long a killed process may take to be gone
	KillGrace   = 2 * time.Second        // from SIGKILL until agents are killed too
)

// HostEnv is the one variable of the peers' settings that has no option, and that users may pass to workers.
const HostEnv = "RINGRUN_HOST"

// ParseEnv turns the values of -env into NAME=VALUE pairs. A value is such a pair, or a comma-separated list of
// names to look up. options are those of the command, for the advice about a variable that -env may not set.
func ParseEnv(list []string, options settings.Table, lookup func(string) (string, bool)) (env []string, err error) {
	for _, s := range list {
		name, _, given := strings.Cut(s, "=")
		names := []string{name}
		if !given {
			names = strings.Split(s, ",")
		}
		for _, name := range names {
			name = strings.TrimSpace(name)
			v := s
			switch value, set := lookup(name); {
			case !Variable.MatchString(name):
				return nil, console.Usagef("-env %s: expected NAME or NAME=VALUE", name)
			case strings.HasPrefix(name, "RINGRUN_") && name != HostEnv:
				return nil, console.Usagef("-env %s: ringrun sets the RINGRUN_ variables of workers itself: %s", name, insteadOf(name, options))
			case !given && !set:
				return nil, console.Usagef("-env %s: it is not set here: export it, or give its value, %s=VALUE", name, name)
			case !given:
				v = name + "=" + value
			}
			env = append(env, v)
		}
	}
	return env, nil
}

// insteadOf returns what a user can do in place of passing a RINGRUN_ variable.
func insteadOf(variable string, options settings.Table) string {
	switch variable {
	case "RINGRUN_SECRET":
		return "use -secret-file"
	case "RINGRUN_BIND", "RINGRUN_ADVERTISE":
		return "a launcher reads this one from its own environment, for the workers of its host"
	}

	namesake := strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(variable, "RINGRUN_"), "_", "-"))
	for _, option := range options {
		flag, _, _ := strings.Cut(option.Flag, " ")
		if flag != "" && (option.Env == variable || flag == namesake) {
			return "use -" + flag
		}
	}
	return "this command has no option for it, so leave it out"
}

// LastLine returns the last line that is not empty.
func LastLine(b []byte) string {
	b = bytes.TrimSpace(b)
	return strings.TrimSpace(string(b[bytes.LastIndexByte(b, '\n')+1:]))
}

// InGroup makes cmd start in its own process group, which the terminal's Ctrl-C does not reach. When cmd's
// context ends, the whole group is killed.
func InGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.WaitDelay = KillWait
	if cmd.Cancel != nil {
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	}
}

// Variable matches the name of an environment variable.
var Variable = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// Interrupted is the error of a run that was ended by a signal to ringrun.
type Interrupted syscall.Signal

func (s Interrupted) Error() string { return "ended by " + unix.SignalName(syscall.Signal(s)) }

// Signals returns a context that the first signal cancels, and a channel with all signals. A signal that
// our parent has ignored (nohup, a shell's background job) stays ignored.
func Signals(ctx context.Context) (context.Context, <-chan syscall.Signal) {
	ctx, cancel := context.WithCancelCause(ctx)
	raw, signals := make(chan os.Signal, 4), make(chan syscall.Signal, 4)
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		if !signal.Ignored(s) {
			signal.Notify(raw, s)
		}
	}
	go func() { // until the process ends
		for s := range raw {
			cancel(Interrupted(s.(syscall.Signal)))
			select {
			case signals <- s.(syscall.Signal):
			default: // four signals are queued already
			}
		}
	}()
	return ctx, signals
}

// Sleep waits for d. If ctx ends first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Ticks yields at every tick until ctx ends.
func Ticks(ctx context.Context, every time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(every)
		defer tick.Stop()
		for {
			select {
			case now := <-tick.C:
				if !yield(now) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// PerWorker is the processor time that is allowed for one worker to start or exit on a busy host.
const PerWorker = 250 * time.Millisecond

// Crowding returns how much longer so many workers on this host may take to start or exit than one alone.
// Timeouts are extended by it, so that a worker that waits for a processor is not mistaken for one that hangs.
func Crowding(workers int) time.Duration { return CrowdingOn(runtime.GOMAXPROCS(0), workers) }

// CrowdingOn is Crowding for a host with so many processors.
func CrowdingOn(processors, workers int) time.Duration {
	processors = max(processors, 1)
	return time.Duration(max(workers-processors, 0)) * PerWorker / time.Duration(processors)
}

// Quote quotes s as one word for a POSIX shell.
func Quote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// ShellWord is Quote, but leaves s as it is if it needs no quotes.
func ShellWord(s string) string {
	plain := strings.Map(func(r rune) rune {
		if strings.ContainsRune("/:=,+@%", r) {
			return -1
		}
		return r
	}, s)
	if s == "" || ShellSafe(plain) != plain {
		return Quote(s)
	}
	return s
}

// ShellSafe replaces the characters of a name that a shell might interpret.
func ShellSafe(name string) string {
	return strings.Map(func(r rune) rune {
		if 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("._-", r) {
			return r
		}
		return '_'
	}, name)
}
