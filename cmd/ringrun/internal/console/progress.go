package console

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"charm.land/lipgloss/v2"
	"golang.org/x/term"
)

// The live area at the bottom of a terminal: the workers' progress bars, and one status line for files that
// are being copied to other hosts. The Printer erases this area before it prints a line, and then redraws it.

// A progress is the set of copies in the status line.
type progress struct {
	mu      sync.Mutex
	now     []*Copying
	shown   time.Time
	visible bool
}

const (
	progressAfter = time.Second            // a copy that takes longer is shown
	progressEvery = 200 * time.Millisecond // the shortest interval between two updates
	slowCopy      = 3 * time.Second        // a copy that took longer gets a message when it completes
	maxStatus     = 79                     // columns of any terminal
)

// A Copying tracks the progress of copying one file to one host.
type Copying struct {
	out   *Printer
	name  string
	size  int64
	to    string
	alive func()

	// Guarded by progress.mu:
	begun      time.Time
	from, done int64
}

// Begin returns a copy that is not shown before Start. alive is called at each Write.
func (p *Printer) Begin(name string, size int64, to string, alive func()) *Copying {
	return &Copying{out: p, name: name, size: size, to: to, alive: alive}
}

// Start announces the copy, which resumes at byte offset from.
func (c *Copying) Start(from int64) {
	rest := ""
	if from > 0 {
		rest = fmt.Sprintf(", resuming after %s", Size(from))
	}
	c.out.Note("copying %s (%s%s) to %s", c.name, Size(c.size), rest, c.to)
	p := &c.out.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	c.begun, c.from, c.done = time.Now(), from, from
	p.now = append(p.now, c)
}

// Write counts b as sent, and updates the status line.
func (c *Copying) Write(b []byte) (int, error) {
	c.alive()
	p := &c.out.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	c.done += int64(len(b))
	if now := time.Now(); now.Sub(p.now[0].begun) > progressAfter && now.Sub(p.shown) > progressEvery {
		p.shown, p.visible = now, true
		c.out.status(p.line(now))
	}
	return len(b), nil
}

// End removes the copy from the status line.
func (c *Copying) End() {
	p := &c.out.progress
	p.mu.Lock()
	defer p.mu.Unlock()
	p.now = slices.DeleteFunc(p.now, func(o *Copying) bool { return o == c })
	if len(p.now) == 0 && p.visible {
		p.visible = false
		c.out.status("")
	}
	if took := time.Since(c.begun); c.done == c.size && !c.begun.IsZero() && took > slowCopy {
		c.out.Note("copied %s to %s in %.0f s (%s a second)", c.name, c.to, took.Seconds(), Size(c.rate(took)))
	}
}

func (c *Copying) rate(took time.Duration) int64 {
	return int64(float64(c.done-c.from) / max(took.Seconds(), 1e-3))
}

// line formats the status line: up to three copies, the slowest first, and the estimated time left.
func (p *progress) line(now time.Time) string {
	const most = 3
	left := func(c *Copying) float64 {
		return float64(c.size-c.done) / float64(max(c.rate(now.Sub(c.begun)), 1))
	}
	slices.SortStableFunc(p.now, func(a, b *Copying) int { return int(left(b) - left(a)) })
	var parts []string
	for _, c := range p.now[:min(most, len(p.now))] {
		parts = append(parts, fmt.Sprintf("%s to %s: %d %%", c.name, c.to, 100*c.done/max(c.size, 1)))
	}
	if more := len(p.now) - most; more > 0 {
		parts = append(parts, fmt.Sprintf("%d more", more))
	}
	return fmt.Sprintf("copying %s; %.0f s to go", strings.Join(parts, ", "), left(p.now[0]))
}

// status sets the status line; "" removes it. It does nothing if stderr is not a terminal.
func (p *Printer) status(line string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.live {
		return
	}
	defer p.underStatus()()
	p.statusLine = line
}

// BarInterval is how often a progress bar is printed as a plain line to a file or pipe, where it cannot be redrawn.
const BarInterval = time.Minute

// A bar is a line that a worker keeps redrawing.
type bar struct {
	source
	text []byte
}

// A source is one of the two streams of a worker.
type source struct {
	worker int
	stderr bool
}

// bars holds the workers' progress bars.
type bars struct {
	all   []bar
	drawn int // screen lines that the bars and the status line now occupy
	size  func() (width, height int)
	told  map[source]time.Time // without a terminal: when each bar was last printed
}

// controls matches control characters, and all escape sequences except colours.
var controls = regexp.MustCompile(`\x1b(\[[0-9;?]*[@-ln-~]|[^\[])|[\x00-\x08\x0b-\x1a\x1c-\x1f]`)

// Draw shows the current text of a worker's progress bar.
func (p *Printer) Draw(worker int, stderr bool, text []byte) {
	p.mu.Lock()
	if !p.live {
		fresh := p.bars.due(worker, stderr)
		p.mu.Unlock()
		if fresh {
			p.Line(worker, stderr, text)
		}
		return
	}
	defer p.mu.Unlock()
	defer p.underStatus()()
	p.bars.drop(worker, stderr)
	p.bars.all = append(p.bars.all, bar{source{worker, stderr}, slices.Clone(text)})
	slices.SortFunc(p.bars.all, func(a, b bar) int { return cmp.Compare(a.worker, b.worker) })
}

// Undraw removes the bars of a worker that is gone.
func (p *Printer) Undraw(worker int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if slices.ContainsFunc(p.bars.all, func(b bar) bool { return b.worker == worker }) {
		defer p.underStatus()()
		p.bars.drop(worker, false)
		p.bars.drop(worker, true)
	}
}

func (b *bars) drop(worker int, stderr bool) {
	b.all = slices.DeleteFunc(b.all, func(o bar) bool { return o.source == source{worker, stderr} })
}

// due reports whether BarInterval has passed since a bar was last printed or first seen.
func (b *bars) due(worker int, stderr bool) bool {
	if b.told == nil {
		b.told = map[source]time.Time{}
	}
	from := source{worker, stderr}
	last, known := b.told[from]
	if known && time.Since(last) < BarInterval {
		return false
	}
	b.told[from] = time.Now()
	return known // do not print a new bar: it may finish soon
}

// underStatus erases the live area; restore redraws it.
func (p *Printer) underStatus() (restore func()) {
	if p.bars.drawn > 0 {
		_, _ = io.WriteString(p.err.w, "\r\x1b[K"+strings.Repeat("\x1b[A\x1b[K", p.bars.drawn-1))
		p.bars.drawn = 0
	}
	return func() {
		if lines := p.bottom(); len(lines) > 0 {
			_, _ = io.WriteString(p.err.w, strings.Join(lines, "\n"))
			p.bars.drawn = len(lines)
		}
	}
}

// bottom returns the lines of the live area. The bars take at most half of the screen, and no line is wider
// than the screen, since a wrapped line could not be erased.
func (p *Printer) bottom() (lines []string) {
	width, height := maxStatus+1, 24
	if p.bars.size != nil {
		width, height = p.bars.size()
	}
	most := max(1, height/2)
	fit := lipgloss.NewStyle().Inline(true).MaxWidth(max(width-1, 1))
	for i, b := range p.bars.all {
		if i == most-1 && len(p.bars.all) > most {
			lines = append(lines, fit.Render(fmt.Sprintf("and %d more", len(p.bars.all)-i)))
			break
		}
		lines = append(lines, fit.Render(p.err.origin(fmt.Sprintf("[%d]", b.worker), palette[b.worker%len(palette)])+" "+
			controls.ReplaceAllString(string(b.text), "")))
	}
	if p.statusLine != "" {
		lines = append(lines, fit.Render(p.statusLine))
	}
	return lines
}

// screenSize returns a function that returns the current size of the terminal f, or 80×24.
func screenSize(f *os.File) func() (width, height int) {
	return func() (int, int) {
		w, h, err := term.GetSize(int(f.Fd()))
		if err != nil || w < 1 || h < 1 {
			return maxStatus + 1, 24
		}
		return w, h
	}
}
