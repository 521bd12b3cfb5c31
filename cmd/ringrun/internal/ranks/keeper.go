package ranks

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/urfave/cli/v3"
	"golang.org/x/sys/unix"
)

// With -recover, Python forks as soon as it starts. The child runs the script, and the parent becomes the keeper, which
// inherits all orphans below it. So the launcher, or a wrapper, waits for one process, whichever runs the script.
//
//	keeper ── script ─┬─ peer
//	                  └─ spare

// A will is what the script has written, as a line of JSON, into a file that it shares with the keeper. The keeper replaces
// it by the name of the fatal signal, and then wakes the spare by SIGUSR1.
type will struct {
	Rank     int
	Spare    int    // its process; 0: there is none
	Obstacle string // why there is none
}

// KeeperCommand returns the hidden command of the keeper. Its arguments are the script's process, and the descriptor of
// the will.
func KeeperCommand() *cli.Command {
	return &cli.Command{Name: "_keeper", Hidden: true, Action: func(_ context.Context, c *cli.Command) error {
		// The script gets these too. They are caught and not ignored, since endLike may have to raise one.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)

		script, err1 := strconv.Atoi(c.Args().Get(0))
		descriptor, err2 := strconv.Atoi(c.Args().Get(1))
		if err := errors.Join(err1, err2); err != nil {
			return err
		}

		status, err := keep(script, os.NewFile(uintptr(descriptor), "will"))
		if err != nil {
			return err
		}
		return endLike(status)
	}}
}

// keep returns how the last process of the script has ended.
func keep(script int, file *os.File) (syscall.WaitStatus, error) {
	for {
		status, err := awaitExit(script)
		if err != nil {
			return 0, err
		}

		w := readWill(file)
		if w.Spare != 0 && !isLiveChild(w.Spare) {
			w = will{Rank: w.Rank, Obstacle: "its spare has died too"}
		}
		if !isAccident(status) || w.Spare == 0 {
			dismiss(w, status)
			return status, nil
		}

		script = w.Spare
		if _, err := file.WriteAt([]byte(unix.SignalName(status.Signal())+"\n"), 0); err != nil {
			return 0, err
		}
		_ = syscall.Kill(script, syscall.SIGUSR1) // if it has just died, the next turn finds out
	}
}

// awaitExit waits for one child, and reaps the others meanwhile.
func awaitExit(child int) (status syscall.WaitStatus, err error) {
	for {
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		if pid == child || (err != nil && err != syscall.EINTR) {
			return status, err
		}
	}
}

func isLiveChild(pid int) bool {
	ended, err := syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
	return ended == 0 && err == nil
}

func readWill(file *os.File) (w will) {
	text := make([]byte, leastRegion)
	n, _ := file.ReadAt(text, 0)
	line, _, _ := bytes.Cut(text[:n], []byte("\n"))
	if json.Unmarshal(line, &w) != nil {
		return will{} // the script has died before it could write one
	}
	return w
}

// isAccident reports whether a process has died without a decision of its own or of the user.
func isAccident(status syscall.WaitStatus) bool {
	s := status.Signal()
	return status.Signaled() && s != syscall.SIGTERM && s != syscall.SIGINT && s != syscall.SIGHUP
}

// dismiss ends a spare that is not needed, and says why a script that has failed is not recovered.
func dismiss(w will, status syscall.WaitStatus) {
	why := ""
	if isAccident(status) {
		why = w.Obstacle
	}
	if w.Spare != 0 {
		_ = syscall.Kill(w.Spare, syscall.SIGKILL) // it is a child, so its ID is still its own
		if status.ExitStatus() > 0 {
			why = "the script has ended with an error, which its spare would repeat" // by os._exit; spare.py reports other errors
		}
	}

	if why != "" {
		fmt.Fprintf(os.Stderr, "ringrun: rank %d cannot be recovered: %s\n", w.Rank, why)
	}
}

// endLike ends this process as the script has ended.
func endLike(status syscall.WaitStatus) error {
	if status.Signaled() {
		// Go would print its stacks for SIGSEGV or SIGABRT, so a shell raises the signal.
		command := fmt.Sprintf("ulimit -c 0; kill -%d $$", status.Signal())
		_ = syscall.Exec("/bin/sh", []string{"sh", "-c", command}, nil)
		return console.ExitStatus(128 + int(status.Signal()))
	}
	if status.ExitStatus() != 0 {
		return console.ExitStatus(status.ExitStatus())
	}
	return nil
}
