package elastic

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic/internal/interrupt"
)

// This file turns signals into a drain: the peer finishes its step and leaves.

// OnSignal returns a channel for Config.Drain that is closed when one of the signals arrives. After that
// signal, or after stop, the signals have their default behaviour again.
func OnSignal(signals ...os.Signal) (drain <-chan struct{}, stop func()) {
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	context.AfterFunc(ctx, stop)
	return ctx.Done(), stop
}

// duplicateTime is how long a second SIGTERM counts as a duplicate of the first.
const duplicateTime = 3 * time.Second

// A signalDrain drains this process's peer on SIGTERM or SIGINT. When a whole host or job ends, a worker gets
// SIGTERM from the system and again from its launcher, so a second SIGTERM ends the process only after
// duplicateTime. A second Ctrl-C ends it almost at once. Before Run there is nothing to save, and the first signal
// ends the process.
type signalDrain struct {
	drain chan struct{}          // closed at the first signal
	begin func()                 // closes drain, once
	peer  atomic.Pointer[member] // the peer of this process while Run runs; else nil
	began atomic.Bool            // peer has been set at some time

	// hadHandler is set if the program had its own handler for SIGINT when Run began. It may remove that as soon as
	// the signal arrives, as with signal.NotifyContext.
	hadHandler atomic.Bool

	// install registers the handlers. It may be called repeatedly.
	install func()

	// signalled is set once watch has received a signal.
	signalled atomic.Bool
	deferral  deferral
}

// workerSignals has the handlers of a process that a launcher has started. All its trainings share them, so that a signal
// between two trainings prevents the second.
var workerSignals struct {
	once  sync.Once
	drain *signalDrain
}

// signalsFor returns the handlers for a Config from the environment.
func signalsFor(c Config) *signalDrain {
	if c.history == nil {
		return drainOnSignal(duplicateTime, c.Grace/2)
	}
	workerSignals.once.Do(func() { workerSignals.drain = drainOnSignal(duplicateTime, c.Grace/2) })
	n := workerSignals.drain
	if !n.signalled.Load() {
		n.install() // the program may have reset the handlers since the last training
	}
	return n
}

// drainOnSignal installs the handlers. headStart is the time that a program's own handler for SIGINT has to itself.
func drainOnSignal(echo, headStart time.Duration) *signalDrain {
	n := &signalDrain{drain: make(chan struct{})}
	n.begin = sync.OnceFunc(func() { close(n.drain) })

	heard := make(chan os.Signal, 1)
	interrupts := make(chan os.Signal, 1)
	n.install = func() {
		signal.Notify(heard, syscall.SIGTERM)
		if interrupt.Launched() {
			interrupt.Notify(interrupts)
		} else {
			signal.Notify(heard, os.Interrupt)
		}
	}
	n.install()

	if interrupt.Launched() {
		go n.translate(interrupts, headStart)
	}
	go n.watch(heard, echo)
	return n
}

// translate handles the SIGINT with which ringrun passes Ctrl-C on. A program that has its own handler may want to
// save or to go on for some steps, so the drain begins only after headStart. Any other program gets SIGTERM, for which
// it may have a handler.
func (n *signalDrain) translate(interrupts <-chan os.Signal, headStart time.Duration) {
	for range interrupts {
		if !n.hadHandler.Swap(false) && !interrupt.Handled() {
			raise(syscall.SIGTERM)
			continue
		}

		time.AfterFunc(headStart, n.begin)
	}
}

func (n *signalDrain) watch(heard chan os.Signal, echo time.Duration) {
	s, from := <-heard, time.Now()
	n.signalled.Store(true)
	if n.peer.Load() != nil || n.began.Load() && s != os.Interrupt {
		surviveClosedOutput()
		n.begin()
		for again := false; !again; {
			s = <-heard
			since := time.Since(from)
			again = since > echo || s == os.Interrupt && since > echo/10
		}
		if m := n.peer.Load(); m != nil {
			m.disk.warnLostSteps(m.monitor.Committed(), m.current())
		}
	}
	signal.Stop(heard)
	raise(s)
}

// brokenPipes receives SIGPIPE, and is never read.
var brokenPipes = make(chan os.Signal, 1)

// surviveClosedOutput lets a draining peer print although the reader of its output has got the same signal, and has ended.
//
// It must not use signal.Ignore. While that changes the handler, the Go runtime dies of any SIGPIPE, even of one from a
// socket, and the other peers are closing their links at this moment.
func surviveClosedOutput() { signal.Notify(brokenPipes, syscall.SIGPIPE) }

// raise sends a signal to this process, or exits where that cannot be done.
func raise(s os.Signal) {
	if self, err := os.FindProcess(os.Getpid()); err != nil || self.Signal(s) != nil {
		os.Exit(1)
	}
}

// hold registers the peer of this process until release is called.
func (n *signalDrain) hold(m *member) (release func()) {
	if n == nil {
		return func() {}
	}
	n.hadHandler.Store(interrupt.Handled())
	n.began.Store(true)
	n.peer.Store(m)
	return func() { n.peer.Store(nil) }
}
