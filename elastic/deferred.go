package elastic

import (
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/interrupt"
)

// This file keeps the launcher's signals from the program's own handlers until the last checkpoint is written. Package
// os/signal gives a signal to all handlers at once, so the agent has to send other signals, the substitutes.

// DeferSignals is for adapters: from now on Ctrl-C or SIGTERM to the launcher drains this peer at once, and does not
// reach the program's own handlers. It has no effect without ringrun, on systems other than
// Linux, or on signals that another process sends directly to this one.
//
// Call deliver after Run has returned. It raises the withheld signal, if there is one; that does not end a program
// without a handler. It returns true if there was a signal and the program handles SIGINT. A handler for SIGTERM cannot
// be detected, and a handler need not exit, so a caller that waits for the handler must limit the wait.
func DeferSignals(g *Group) (deliver func() (handled bool)) {
	n := g.cfg.signals
	if n == nil || !interrupt.Launched() {
		return func() bool { return false }
	}

	n.deferral.listening.Do(func() {
		substitutes := make(chan os.Signal, 2) // one of each
		signal.Notify(substitutes, event.DeferredInterrupt, event.DeferredTerminate)
		go n.receiveSubstitutes(substitutes)
	})
	n.deferral.begin(g)
	g.emit(event.Event{Kind: event.Defers, PID: os.Getpid()})

	return sync.OnceValue(func() bool {
		s := n.deferral.end()
		return s != nil && n.passOn(s)
	})
}

// A deferral holds a signal from DeferSignals until it is delivered.
type deferral struct {
	listening sync.Once

	mu       sync.Mutex // guards the fields below
	group    *Group     // nil while signals are not deferred
	withheld os.Signal  // the first signal, or nil
}

func (d *deferral) begin(g *Group) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.group = g
}

// keep stores a signal, and returns the group to drain. It returns nil if signals are not deferred.
func (d *deferral) keep(s os.Signal) *Group {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.group != nil && d.withheld == nil {
		d.withheld = s
	}
	return d.group
}

// end stops deferring, and returns the withheld signal or nil.
func (d *deferral) end() os.Signal {
	d.mu.Lock()
	defer d.mu.Unlock()

	s := d.withheld
	d.withheld = nil
	d.group = nil
	return s
}

// receiveSubstitutes runs until the process ends, because the agent may send a substitute just before it learns that
// the run has ended.
func (n *signalDrain) receiveSubstitutes(substitutes <-chan os.Signal) {
	for substitute := range substitutes {
		s := syscall.SIGTERM
		if substitute == event.DeferredInterrupt {
			s = syscall.SIGINT
		}
		if !n.withhold(s) {
			n.passOn(s)
		}
	}
}

// withhold keeps a signal for later and drains the peer. It returns false if signals are not deferred.
func (n *signalDrain) withhold(s os.Signal) bool {
	if n == nil {
		return false
	}
	g := n.deferral.keep(s)
	if g == nil {
		return false
	}

	surviveClosedOutput()
	n.begin()
	g.Drain() // the program may have replaced Config.Drain
	return true
}

// passOn raises the signal that the agent would have sent for s, and reports whether the program handles SIGINT.
func (n *signalDrain) passOn(s os.Signal) (handled bool) {
	handled = interrupt.Handled()
	switch {
	case s == os.Interrupt && handled:
		n.hadHandler.Store(true)
	case n.signalled.Load():
		return handled // the program has had a SIGTERM from elsewhere, and a second one would end it
	default:
		s = syscall.SIGTERM
	}

	// This channel keeps the process alive even if the program has reset all handlers.
	arrived := make(chan os.Signal, 1)
	signal.Notify(arrived, s)
	defer signal.Stop(arrived)
	raise(s)
	select {
	case <-arrived:
	case <-time.After(time.Second): // the program has just reset this handler too
	}
	return handled
}
