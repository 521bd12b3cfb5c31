package check

import (
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"
)

// progress shows the present run and its step: in one line on a terminal, and otherwise in a line now and then.
type progress struct {
	out        io.Writer
	isTerminal bool
	// total is the number of steps in a run, or 0 while that is not known.
	total int

	name  string
	shown time.Time
}

const (
	terminalInterval = 100 * time.Millisecond
	logInterval      = 10 * time.Second
)

func newProgress(out *os.File) *progress {
	return &progress{out: out, isTerminal: term.IsTerminal(int(out.Fd())) && os.Getenv("TERM") != "dumb"}
}

func silentProgress() *progress { return &progress{out: io.Discard} }

func (p *progress) begin(name string) {
	p.name = name
	p.show("")
}

func (p *progress) step(step int) {
	interval := logInterval
	if p.isTerminal {
		interval = terminalInterval
	}

	switch {
	case time.Since(p.shown) < interval:
	case step > p.total:
		p.show(fmt.Sprintf(": step %d", step))
	default:
		p.show(fmt.Sprintf(": step %d of %d", step, p.total))
	}
}

func (p *progress) show(place string) {
	p.shown = time.Now()
	p.clear()
	if p.isTerminal {
		fmt.Fprint(p.out, p.name, place)
	} else {
		fmt.Fprintf(p.out, "ringrun: trying %s%s\n", p.name, place)
	}
}

// clear removes the line from a terminal.
func (p *progress) clear() {
	if p.isTerminal {
		fmt.Fprint(p.out, "\r\x1b[K")
	}
}
