// Package gate implements the two helper processes of proc.Guard, which keep workers from outliving ringrun.
// The guard kills the registered process groups when its parent dies. The gate holds a new child process
// until the guard has registered it, then pins it to its CPUs and execs the real program.
//
// Both helpers are the ringrun binary, and run inside this package's init. Go initializes packages by
// dependencies and then by import path. This package imports little, so it runs before most others, whose
// initialization would double the cost of each helper.
package gate

import (
	"errors"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

// Command is the first argument of a gate process; proc.Guard.Start passes it. The other arguments are two
// file descriptors (a byte on the first opens the gate; the second receives the error if the program cannot
// be run), the signals to ignore, the word exec, and the program with its arguments.
const Command = "_gate"

// CPUsEnv names the variable that lists, with commas, the processors to which the program is pinned.
const CPUsEnv = "RINGRUN_CPUS"

func init() {
	if len(os.Args) > 1 && os.Args[1] == "_guard" {
		guard()
		os.Exit(0)
	}
	if len(os.Args) > 1 && os.Args[1] == Command {
		if err := run(os.Args[2:]); err != nil {
			os.Stderr.WriteString("ringrun: gate: " + err.Error() + "\n")
		}
		os.Exit(1)
	}
}

// run waits for the gate to open, and execs the program. It returns if the parent dies first or exec fails.
func run(args []string) error {
	var numbers []int
	for len(args) > 0 && args[0] != "exec" {
		n, err := strconv.Atoi(args[0])
		if err != nil {
			return err
		}
		numbers, args = append(numbers, n), args[1:]
	}
	if len(numbers) < 2 || len(args) < 2 {
		return errors.New("arguments are missing")
	}
	fds, prog := numbers[:2], args[1:]
	for _, fd := range fds {
		syscall.CloseOnExec(fd)
	}
	if signal.Ignored(os.Interrupt) { // package elastic may have taken this process for the worker
		signal.Notify(make(chan os.Signal, 1), os.Interrupt) // exec resets a handler to the default
	}
	for _, s := range numbers[2:] {
		signal.Ignore(syscall.Signal(s))
	}
	if _, err := os.NewFile(uintptr(fds[0]), "gate").Read(make([]byte, 1)); err != nil {
		return err
	}
	bindToCPUs()
	err := &os.PathError{Op: "exec", Path: prog[0], Err: syscall.Exec(prog[0], prog, os.Environ())}
	_, _ = os.NewFile(uintptr(fds[1]), "failed").WriteString(err.Error())
	return nil // the parent prints the error
}

// bindToCPUs pins this process, and so the program that it execs, to the processors in CPUsEnv.
// If that fails, the program runs on all processors.
func bindToCPUs() {
	list, ok := os.LookupEnv(CPUsEnv)
	if !ok {
		return
	}
	os.Unsetenv(CPUsEnv)
	var cpus []int
	for s := range strings.SplitSeq(list, ",") {
		if n, err := strconv.Atoi(s); err == nil {
			cpus = append(cpus, n)
		}
	}
	runtime.LockOSThread() // the thread that calls exec becomes the program's main thread
	bindTo(cpus)
}

// guard reads lines "+PGID" and "-PGID" until its parent closes the pipe or dies, and then kills the
// process groups that were added and not removed. Such a line may have a quoted path instead, of a file to delete.
func guard() {
	_ = os.WriteFile("/proc/self/comm", []byte(os.Args[0]), 0) // for ps and killall; only a precaution
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	text, _ := io.ReadAll(os.Stdin)

	groups := map[int]bool{}
	files := map[string]bool{}
	for line := range strings.SplitSeq(string(text), "\n") {
		if pgid, err := strconv.Atoi(line); err == nil {
			groups[max(pgid, -pgid)] = pgid > 0
		} else if path, err := strconv.Unquote(strings.TrimLeft(line, "+-")); err == nil {
			files[path] = line[0] == '+'
		}
	}

	for pgid, watched := range groups {
		if watched {
			_ = syscall.Kill(-pgid, syscall.SIGKILL) // none left: nothing to do
		}
	}
	for path, watched := range files {
		if watched {
			_ = os.Remove(path) // nobody is left to hear of an error
		}
	}
}
