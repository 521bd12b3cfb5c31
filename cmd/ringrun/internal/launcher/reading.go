package launcher

import (
	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
)

// The goroutines that read the agents' events.

// A connEvent is an agent's event, with the connection on which it arrived.
type connEvent struct {
	host   *hostSlots
	conn   *agent.Conn
	worker *worker // see resolve
	agent.Event
}

// forward prints an event if it is a worker's output, and otherwise sends it to the event loop. It runs in the
// goroutine that reads the connection c of a host.
func (l *links) forward(h *hostSlots, c *agent.Conn, e agent.Event) {
	w := l.resolve(h, &e)

	switch {
	case e.Kind == agent.EvOutput && l.inBackground:
		return // the agents write it to the workers' logs

	case e.Kind == agent.EvOutput && e.Live:
		// The worker keeps redrawing this line, as it does with a progress bar.
		l.out.Draw(e.Worker, e.Stderr, e.Line)
		return

	case e.Kind == agent.EvOutput:
		if e.Stderr && l.opts.isElastic() {
			l.notices.reasons.recordRefusal(e.Line)
		}
		// Workers often fail with the same error. Unless the output is JSON, only the first worker's line is printed.
		if !e.Stderr || l.out.Objects != nil || !l.notices.reasons.repeats(e.Worker, e.Line) {
			l.out.Line(e.Worker, e.Stderr, e.Line)
		}
		// If the worker exits without reporting a reason, its stderr has the best explanation.
		if e.Stderr && w != nil {
			w.stderr.add(string(e.Line))
		}
		return

	case e.Kind == agent.EvReport:
		// A reported error must be recorded before this goroutine reads the line in which the worker prints it.
		l.notices.reasons.record(e.Line)
	}

	l.post(connEvent{h, c, w, e})
	if e.Kind == agent.EvStarted {
		l.post(connEvent{host: h}) // once the loop takes this, it knows the worker
	}
}

func (l *links) post(e connEvent) {
	select {
	case l.events <- e:
	case <-l.ctx.Done():
	}
}

// resolve advances the host's cursor. If the event is about a worker that has started, it returns that worker, and puts
// its index in place of the agent's number.
func (l *links) resolve(h *hostSlots, e *agent.Event) (w *worker) {
	l.workersMu.Lock()
	isFirstGap := e.Number > h.cursor+1 && e.Kind != agent.EvBegan && !h.toldGap
	h.toldGap = h.toldGap || isFirstGap
	h.cursor = max(h.cursor, e.Number)

	e.Worker = max(e.Worker, 0)
	if i, isKnown := h.numbers[e.Worker]; isKnown && e.Kind != agent.EvStarted {
		e.Worker, w = i, l.workers[i]
	}
	l.workersMu.Unlock()

	if isFirstGap {
		l.out.Note("host %s no longer has all that this launcher has missed: its oldest output, or its oldest records for -audit, are left out", h.Name)
	}
	return w
}
