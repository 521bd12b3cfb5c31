package launcher

import (
	"regexp"
	"strings"
	"sync"
)

// A stderrReason follows a worker's standard error, and keeps the line that would best explain its exit. That is the
// last line, unless the output ends with a usage text or a stack trace. It is safe for concurrent use.
type stderrReason struct {
	mu sync.Mutex // guards all below

	// line is the best line so far, and previous is the line that it has replaced.
	line, previous string
	// inUsage and inCrash are set once a usage text, or a crash report of the Go runtime, has begun.
	inUsage, inCrash bool
}

var (
	// usageStart matches the heading of a usage text, or an entry in a list of options.
	usageStart = regexp.MustCompile(`(?i)^\s*usage( of .*)?:|^ {2,}--?[a-z]`)

	// mistakeLine matches the errors of flag, pflag, cobra, argparse and click, and the lines of package log.
	mistakeLine = regexp.MustCompile(`(?i)^(\S[^:]*: )?(error: |flag provided but not defined|flag needs an argument|` +
		`bad flag syntax|unknown (shorthand )?flag|invalid (boolean |value |argument ))|^\d{4}/\d\d/\d\d `)

	// helpHint matches lines such as "Run 'train --help' for usage."
	helpHint = regexp.MustCompile(`^(Run|Try|Use|See) .* --?h(elp)?\b`)

	crashStart    = regexp.MustCompile(`^(panic|fatal error|SIG[A-Z]+): `)
	goroutineLine = regexp.MustCompile(`^goroutine \d+ .*:$`)
	frameLocation = regexp.MustCompile(`^\t.*\.(go|s):\d+( \+0x.*)?$`)
)

// add takes the next line of the output.
func (r *stderrReason) add(line string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	switch {
	case r.inCrash, strings.TrimSpace(line) == "", helpHint.MatchString(line), goroutineLine.MatchString(line):
		// These lines explain nothing.
	case strings.Contains(r.line, refusalStart) && line[0] == ' ':
		// This is the example in a refusal.
	case crashStart.MatchString(line):
		r.line = line
		r.inCrash = true
	case frameLocation.MatchString(line):
		// The line before was the function of this stack frame, as in an error that is printed with %+v.
		r.line = r.previous
	case usageStart.MatchString(line):
		r.inUsage = true
	case !r.inUsage, mistakeLine.MatchString(line):
		r.previous = r.line
		r.line = line
	}
}

// String returns the explanation, or "" if the output has none.
func (r *stderrReason) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()

	// An unrecognized line before a usage text may be a part of it, such as the program's title.
	if r.inUsage && !r.inCrash && !mistakeLine.MatchString(r.line) {
		return "it printed its usage; see its output above, and check its arguments"
	}
	return r.line
}
