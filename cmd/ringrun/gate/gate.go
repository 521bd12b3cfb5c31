// Package gate has the two helper processes of proc.Guard: the guard itself, and the gate, at which a
// process waits until its guard knows of it before it becomes the program that it was started for.
//
// Both run while the packages of ringrun are initialized, whose turn comes by dependencies and then by
// import path (see the Go specification). This one imports little, so it is done before most of the others
// have begun, which would double the cost of each helper.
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

// Command is the first argument of a process that is to wait at the gate; proc.Guard.Start gives it. The
// others are two file descriptors (a byte on the first opens the gate; the second takes the error if the
// program cannot be run), the signals to ignore, the word exec, and the program with its arguments.
const Command = "_gate"

// CPUsEnv names the variable that tells which processors are the program's.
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

// run waits for the gate to open, and executes the program. It returns if the parent has died before.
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

// bindToCPUs binds this process, and with it the program that it becomes, to the processors in CPUsEnv.
// Where that fails the program runs on all.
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
	runtime.LockOSThread() // the thread that calls exec is the program's first
	bindTo(cpus)
}

// guard reads lines "+PGID" and "-PGID" until its parent closes the pipe or dies, and then kills the
// process groups that were added and not removed.
func guard() {
	_ = os.WriteFile("/proc/self/comm", []byte(os.Args[0]), 0) // for ps and killall; only a precaution
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	text, _ := io.ReadAll(os.Stdin)
	groups := map[int]bool{}
	for line := range strings.FieldsSeq(string(text)) {
		if pgid, err := strconv.Atoi(line); err == nil {
			groups[max(pgid, -pgid)] = pgid > 0
		}
	}
	for pgid, watched := range groups {
		if watched {
			_ = syscall.Kill(-pgid, syscall.SIGKILL) // none left: nothing to do
		}
	}
}
