package proc

import (
	"debug/buildinfo"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
)

// This file passes Ctrl-C on to workers. Some programs save their work on SIGINT and others on SIGTERM, and one that
// handles both may take a second signal as a request to quit at once. So each process gets exactly one of the two.

// IgnoredAtStart returns the signals that a worker's program ignores until it installs a handler.
//
// SIGHUP is among them because a shutdown sends it along with SIGTERM. SIGINT is among them for a Go program, whose
// runtime would otherwise catch it whether the program does or not. It is not for others: a shell cannot trap a signal
// that was ignored at its start.
func IgnoredAtStart(program string) []syscall.Signal {
	if _, err := buildinfo.ReadFile(program); err == nil {
		return []syscall.Signal{syscall.SIGHUP, syscall.SIGINT}
	}
	return []syscall.Signal{syscall.SIGHUP}
}

// Interrupt passes Ctrl-C on to every process in some process groups. Without /proc it cannot see their handlers,
// and sends each group the signal that the map has for it. The spared processes get no signal.
func Interrupt(groups map[int]syscall.Signal, spared ...int) {
	all, _ := procfs.AllProcs()
	signals := map[int]syscall.Signal{} // by process
	seen := map[int]bool{}              // groups
	for _, p := range all {
		stat, err := p.Stat()
		if _, ours := groups[stat.PGRP]; err != nil || !ours {
			continue
		}
		seen[stat.PGRP] = true
		if !slices.Contains(spared, p.PID) {
			signals[p.PID] = signalForCtrlC(caughtSignals(p.PID))
		}
	}

	// An error of Kill means that the process has ended.
	for pid, s := range signals {
		_ = syscall.Kill(pid, s)
	}
	for group, s := range groups {
		if !seen[group] {
			_ = syscall.Kill(-group, s)
		}
	}
}

// signalForCtrlC chooses the signal for a process, given a mask of those for which it has a handler.
//
// Shells and Python always catch SIGINT, but SIGTERM only if the script asks for that, so a handler for SIGTERM shows
// what the script expects. The Go runtime always catches SIGTERM. It is recognised by its handler for SIGURG, which
// the Python package also installs once the script has its own handler for SIGINT.
func signalForCtrlC(caught uint64) syscall.Signal {
	catches := func(s syscall.Signal) bool { return caught&(1<<(s-1)) != 0 }
	if catches(syscall.SIGINT) && (catches(syscall.SIGURG) || !catches(syscall.SIGTERM)) {
		return syscall.SIGINT
	}
	return syscall.SIGTERM
}

// caughtSignals returns the mask of the signals for which a process has a handler; 0 if it has ended.
func caughtSignals(pid int) uint64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "\nSigCgt:\t")
	digits, _, _ := strings.Cut(rest, "\n")
	caught, _ := strconv.ParseUint(digits, 16, 64)
	return caught
}
