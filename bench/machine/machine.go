// Package machine reads CPU time and memory usage for package bench, and pins processes to CPUs.
//
// This package serves ringrun itself. Training programs do not need to import it.
package machine

import (
	"os"
	"strconv"
	"strings"
)

// userHz is the unit of /proc/stat, which Linux fixes at 1/100 s.
const userHz = 100

// Seconds returns the busy time of all CPUs since boot, and the time that the hypervisor
// stole from them. It returns zeros if there is no /proc/stat.
func Seconds() (busy, steal float64) {
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, 0
	}
	return parseStat(b)
}

// parseStat reads the first line of /proc/stat: "cpu", then ticks spent in user,
// nice, system, idle, iowait, irq, softirq and steal.
func parseStat(b []byte) (busy, steal float64) {
	line, _, _ := strings.Cut(string(b), "\n")
	fields := strings.Fields(line)
	if len(fields) < 9 || fields[0] != "cpu" {
		return 0, 0
	}
	for i, f := range fields[1:9] {
		ticks, err := strconv.ParseFloat(f, 64)
		switch {
		case err != nil:
			return 0, 0
		case i == 7:
			steal = ticks / userHz
		case i != 3 && i != 4:
			busy += ticks / userHz
		}
	}
	return busy, steal
}

// ResidentBytes returns the memory of this process: its proportional set size, in which
// shared pages count in part; or its resident set size where the system has only that; or 0.
func ResidentBytes() float64 {
	if b, err := os.ReadFile("/proc/self/smaps_rollup"); err == nil {
		return 1024 * kilobytes(string(b), "Pss:")
	}
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	return 1024 * kilobytes(string(b), "VmRSS:")
}

// kilobytes returns the number that follows name at the start of a line of text, or 0 if there is none.
func kilobytes(text, name string) float64 {
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) > 1 && fields[0] == name {
			n, _ := strconv.ParseFloat(fields[1], 64)
			return n
		}
	}
	return 0
}
