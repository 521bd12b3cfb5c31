// Package confined keeps a run of ringbench report from changing files, on every host.
//
// Each agent of such a run starts itself again in a scratch.Space. So the workers of a host share one Space, as they must to
// share memory, and what the agent does to their directory is discarded too.
package confined

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// openEnv names a directory in which the workers on the launcher's host may really write.
const openEnv = "RINGRUN_SCRATCH_OPEN"

// IsRequested reports whether this process is the launcher of such a run, or an agent that has yet to enter its Space.
func IsRequested() bool { return os.Getenv(scratch.RequestEnv) != "" }

// ShellPrefix returns the shell commands that pass a launcher's request on to an agent on another host. An agent on the same
// host inherits it.
func ShellPrefix() string {
	if !IsRequested() {
		return ""
	}
	return "export " + scratch.RequestEnv + "=1; "
}

// Open lets the agents that this launcher starts on its own host write in a directory that it has made. dir may be empty.
func Open(dir string) error {
	if dir == "" {
		return nil
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	return os.Setenv(openEnv, dir)
}

// OwnCache returns the directory in which an agent keeps executables and the Python package, or nothing if it is unwritable.
func OwnCache() []string {
	cache, err := xdg.Cache()
	dir := filepath.Join(cache, "ringrun")
	if err != nil || xdg.Make(dir) != nil {
		return nil
	}
	return []string{dir}
}

// RunAgent runs the command line of this agent in a Space, which it removes afterwards.
func RunAgent() error {
	// As in agent.Run, only SIGTERM has an effect.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGINT, syscall.SIGHUP, syscall.SIGPIPE, syscall.SIGUSR1, syscall.SIGUSR2)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	// The agent sets these variables again, and keeps them from its workers.
	ownVariables := remote.AvoidReadOnlyHome()
	open := OwnCache()
	for _, name := range ownVariables {
		os.Unsetenv(name)
	}
	if dir := os.Getenv(openEnv); dir != "" {
		open = append(open, dir)
	}

	self, err := os.Executable()
	if err != nil {
		return err
	}
	space, err := scratch.New(ctx, "", open...)
	if err != nil {
		return err
	}

	agent := space.Command(self, os.Args[1:]...)
	agent.Env = slices.DeleteFunc(agent.Env, func(variable string) bool { return strings.HasPrefix(variable, scratch.RequestEnv+"=") })
	agent.Env = append(agent.Env, "XDG_STATE_HOME="+space.Dir(), "XDG_RUNTIME_DIR="+space.Dir())
	agent.Stdin, agent.Stdout, agent.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err = agent.Start(); err == nil {
		context.AfterFunc(ctx, func() { _ = agent.Process.Signal(syscall.SIGTERM) }) // it may have ended
		err = agent.Wait()
	}

	if err := space.Close(); err != nil {
		return err
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		return console.ExitStatus(exit.ExitCode()) // the agent has printed its error
	}
	return err
}
