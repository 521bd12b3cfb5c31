package agent

import (
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/event"
	"golang.org/x/sys/unix"
)

// A detour stands between an agent and its journal. While it is open, it writes what the user should read to a file,
// and passes on only the other events, so that a launcher that comes back does not print the lines again.
type detour struct {
	write func(Event) // to the journal, whose disk may have been on the lost node
	queue sendQueue   // of the calls of write

	mu      sync.Mutex
	opened  chan struct{}    // closed while the detour is open
	file    *os.File         // nil while it is closed, or if there is no file
	printer *console.Printer // for file
	format  string           // of -log-format
	recent  []timedEvent     // passed to write, but perhaps lost
}

type timedEvent struct {
	Event
	at time.Time
}

const (
	// repeatTime covers the time in which a lost node is noticed. Events of that time are printed when the detour opens.
	repeatTime = 30 * time.Second
	mostRecent = 1000
)

func newDetour(write func(Event)) *detour {
	return &detour{write: write, opened: make(chan struct{})}
}

// send returns when the event is written, or the detour has opened.
func (d *detour) send(e Event) {
	e.Line = append([]byte(nil), e.Line...) // the caller reuses it

	d.mu.Lock()
	opened := d.opened
	var written <-chan struct{}
	if isClosed(opened) {
		d.print(e)
		if e.Kind != EvOutput && e.Kind != EvNote {
			d.queue.do(func() { d.write(e) })
		}
	} else {
		d.remember(e)
		written = d.queue.do(func() { d.write(e) })
	}
	d.mu.Unlock()

	select {
	case <-written:
	case <-opened:
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (d *detour) remember(e Event) {
	if e.Live {
		return
	}
	d.recent = append(d.recent, timedEvent{e, time.Now()})
	if len(d.recent) > mostRecent {
		d.recent = d.recent[1:]
	}
}

func (d *detour) setFormat(format string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.format = format
}

func (d *detour) isOpen() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return isClosed(d.opened)
}

// open begins to print to a file, which may be nil. It closes the file later.
func (d *detour) open(file *os.File) {
	d.mu.Lock()
	defer d.mu.Unlock()

	close(d.opened)
	d.file = file
	if file == nil {
		return
	}
	d.printer = console.NewPrinter(file, file)
	if d.format == "json" {
		d.printer.UseJSON()
	}

	host, _ := os.Hostname()
	d.print(Event{Kind: EvNote, Text: fmt.Sprintf("%s repeats its last lines of output, which may have been lost", host)})
	for _, e := range d.recent {
		if time.Since(e.at) < repeatTime {
			d.print(e.Event)
		}
	}
	d.recent = nil
}

// close passes all events on again.
func (d *detour) close() {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.file.Close() // harmless if there is none
	d.file = nil
	d.opened = make(chan struct{})
}

// print writes the line for an event, if it has one.
func (d *detour) print(e Event) {
	text := describe(e)
	isLine := e.Kind == EvOutput && !e.Live
	if d.file == nil || (text == "" && !isLine) {
		return
	}

	// On NFS, appends from several nodes overwrite each other unless they are locked. Some file systems have no locks.
	if syscall.Flock(int(d.file.Fd()), syscall.LOCK_EX) == nil {
		defer syscall.Flock(int(d.file.Fd()), syscall.LOCK_UN)
	}
	if isLine {
		d.printer.Line(e.Worker, e.Stderr, e.Line)
	} else {
		d.printer.Note("%s", text)
	}
}

// describe returns a message for the events that a user must not miss, and otherwise "".
func describe(e Event) string {
	switch {
	case e.Kind == EvNote:
		return e.Text
	case e.Kind == EvExited && e.Signal != 0:
		return fmt.Sprintf("worker %d was killed by %s", e.Worker, unix.SignalName(e.Signal))
	case e.Kind == EvExited && e.Status != 0:
		return fmt.Sprintf("worker %d failed with status %d", e.Worker, e.Status)
	case e.Kind == EvStarted && e.ByAgent:
		return fmt.Sprintf("worker %d was started again by its agent", e.Worker)
	case e.Kind != EvReport:
		return ""
	}

	switch report := parseReport(e); report.Kind {
	case event.Done:
		return fmt.Sprintf("worker %d is done: %s", e.Worker, console.Count(int(max(report.Own, report.Steps)), "step"))
	case event.Drained:
		return fmt.Sprintf("worker %d has left after step %d", e.Worker, report.Steps)
	}
	return ""
}
