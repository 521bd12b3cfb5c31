package autopsy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
)

// Faults of single workers, for Examine: a process died (death), or it was alive but frozen or cut off
// by the network, and the others formed a view without it (losses, exclusions). A lapse is an interval
// in which a process did not run; the process records it when it runs again.

// death adds a fault if a worker ended abnormally. The first matching case determines the kind.
func (x *analysis) death(p *worker) {
	f := Fault{Time: p.seen(), fatal: true}
	panicked, crashed := p.last(blackbox.Panicked)
	failed, erred := p.last(blackbox.Failed)
	asked, wasAsked := p.last(blackbox.Asked)
	switch {
	case wasAsked && !p.left():
		f.What, f.Time, f.Text = Ended, asked.Time, "was asked to end "+asked.Text
	case p.end != nil && p.end.Asked != "" && !p.left():
		f.What, f.Time, f.Text = Ended, p.end.Time, "was ended: "+p.end.Asked
	case p.end != nil && p.end.OOM && p.end.Number == 9:
		f.What, f.Time, f.Text = OOM, p.end.Time, "was killed by signal 9 (out of memory: "+p.memory()+")"
	case crashed:
		f.What, f.Time, f.Text = Crashed, panicked.Time, "crashed: panic: "+panicked.Text
	case p.end != nil && p.end.Crash != "":
		f.What, f.Time, f.Text = Crashed, p.end.Time, "crashed: "+p.end.Crash
	case p.end != nil && p.end.Signal != "":
		f.What, f.Time = Killed, p.end.Time
		f.Text = fmt.Sprintf("was killed by signal %d (%s)", p.end.Number, p.end.Signal)
	case erred:
		f.What, f.Time, f.Text = Error, failed.Time, "failed: "+failed.Text
	case p.end != nil && p.end.Status != 0:
		f.What, f.Time, f.Text = Exited, p.end.Time, fmt.Sprintf("exited with status %d without notifying the other peers", p.end.Status)
		if p.end.Last != "" {
			f.Text += ": " + p.end.Last
		}
	case p.left() || p.end != nil || p.state == Running || p.state == Stopped:
		return
	default:
		f.What, f.Text = x.vanished(p)
	}
	lost := x.lostAt(p)
	f.minor = p.left() || lost > 0 && f.Time > lost+int64(time.Second) // the others had already continued without it
	if f.class() == 3 {
		f = p.withPhase(f)
		f.Time = min(f.Time, x.noticed(p, f.Time))
	}
	x.add(p, f)
}

// noticed returns when another peer first noticed that p was gone, or gone if that is earlier.
func (x *analysis) noticed(p *worker, gone int64) int64 {
	first := gone
	for q, e := range x.events(blackbox.RingBroke, blackbox.Dead) {
		if q == p || e.Time < p.seen() || e.Time >= first {
			continue
		}
		broke := e.Kind == blackbox.RingBroke && slices.ContainsFunc(p.ids, func(id string) bool { return strings.Contains(e.Text, id) })
		if broke || e.Kind == blackbox.Dead && x.byID[e.Peer] == p {
			first = e.Time
		}
	}
	return first
}

// vanished describes a worker whose end was not recorded.
func (x *analysis) vanished(p *worker) (What, string) {
	switch {
	case p.state == Rebooted:
		return HostGone, "was on a host that has since rebooted"
	case p.box.Header.Keeper != "":
		return HostGone, fmt.Sprintf("is gone or unreachable, together with its host: only the copy of its black box at %s is left", x.nameOf(p.box.Header.Keeper))
	case p.state == Gone:
		return Vanished, "is gone, and its exit was not recorded: it was killed together with its launcher, or exited without reporting it"
	}
	return Vanished, "stopped recording events for an unknown reason"
}

// memory describes a worker's memory use and limit.
func (p *worker) memory() string {
	used := max(p.end.Memory, p.box.Gauge.Memory)
	limit := cmp.Or(p.box.Header.Limit, p.end.Limit) // prefer the worker's own: a script may have changed its cgroup
	return event.InUse(used, limit)
}

// lostAt returns when the others first formed a view without p, after which p did not return; or 0.
func (x *analysis) lostAt(p *worker) int64 {
	first := int64(0)
	for _, q := range x.workers {
		t, in := int64(0), false
		for _, e := range q.box.Events {
			if e.Kind != blackbox.View || q == p {
				continue
			}
			has := slices.ContainsFunc(e.Peers, func(id string) bool { return x.byID[id] == p })
			if has {
				t = 0
			} else if in {
				t = e.Time
			}
			in = has
		}
		if t > 0 && (first == 0 || t < first) {
			first = t
		}
	}
	return first
}

// provenDead reports whether some peer had proof of p's death around the time lost.
func (x *analysis) provenDead(p *worker, lost int64) bool {
	for _, e := range x.events(blackbox.Dead) {
		if x.byID[e.Peer] == p && e.Time < lost+soon && e.Time > lost-5*soon {
			return true
		}
	}
	return false
}

// losses adds a fault for each worker that the others dropped from the view although it was not dead.
// If the worker recorded this itself, exclusions handles it instead.
func (x *analysis) losses() {
	for _, p := range x.workers {
		lost := x.lostAt(p)
		if _, said := p.last(blackbox.Excluded); lost == 0 || said || p.left() || len(p.box.Events) == 0 || x.provenDead(p, lost) || x.drained(p, lost) {
			continue
		}
		if p.end != nil && p.end.Time < lost { // it was dead, proven or not
			continue
		}
		silent := max(p.box.Header.Silent, int64(100*time.Millisecond))
		f := Fault{Time: p.seen()}
		l, lapsed := p.lapse(silent, func(l blackbox.Event) bool { return l.Time-l.Value < lost && l.Time > lost-soon })
		switch {
		case p.box.Header.Keeper != "" && p.end == nil:
			continue // see vanished
		case lapsed:
			f.What, f.Time, f.Text = Frozen, l.Time-l.Value, frozen(l)
		case p.state == Stopped:
			f.What, f.Text = Frozen, "was stopped (SIGSTOP, or a debugger), and still is"
		case f.Time < lost-silent/2:
			f.What, f.Text = Frozen, "stopped: it has shown no sign of life since, and the others continued without it"
		default:
			f.What, f.Time = Cut, x.suspected(p, lost)
			f.Text = "was cut off: it kept running, but the others received nothing from it and continued without it"
		}
		if f.What == Frozen && !lapsed { // after a lapse, the gauge shows a later time
			f = p.withPhase(f)
		}
		x.add(p, f)
	}
}

// suspected returns when p was first suspected in the seconds before the time lost.
func (x *analysis) suspected(p *worker, lost int64) int64 {
	t := lost
	for _, e := range x.events(blackbox.Suspect, blackbox.Silent) {
		if x.byID[e.Peer] == p && e.Time > lost-10*soon {
			t = min(t, e.Time)
		}
	}
	return t
}

// exclusions adds a fault for each time that p learned that the others had continued without it.
func (x *analysis) exclusions(p *worker) {
	for _, e := range p.box.Events {
		if e.Kind != blackbox.Excluded || x.drained(p, e.Time) {
			continue
		}
		f := Fault{What: Cut, Time: e.Time, Text: "was cut off: it kept running, but received nothing from the others, which continued without it"}
		around := func(l blackbox.Event) bool { return l.Time > e.Time-5*soon && l.Time < e.Time+soon }
		if l, ok := p.lapse(p.box.Header.Silent, around); ok && x.lapsedAlone(p, l) {
			f.What, f.Time, f.Text = Frozen, l.Time-l.Value, frozen(l)
		} else {
			f.Time = x.suspected(p, e.Time)
		}
		if back, ok := x.rejoinedAt(p, e.Time); ok {
			f.Text += fmt.Sprintf("; it joined again %v later", event.Short(time.Duration(back-e.Time)))
		}
		x.add(p, f)
	}
}

// drained reports whether p was absent at the time left because it had been asked to leave.
func (x *analysis) drained(p *worker, left int64) bool {
	e, asked := p.last(blackbox.Draining)
	_, back := x.rejoinedAt(p, left)
	if lost := x.lostAt(p); lost > 0 { // a later request cannot be the reason
		left = min(left, lost)
	}
	return asked && e.Time < left && !back
}

func frozen(l blackbox.Event) string {
	return fmt.Sprintf("did not run for %v (it was stopped, or got no CPU time), and the others continued without it", event.Short(time.Duration(l.Value)))
}

// lapse returns the worker's first lapse that lasted at least silent/2 and satisfies match.
func (p *worker) lapse(silent int64, match func(blackbox.Event) bool) (blackbox.Event, bool) {
	for _, l := range p.box.Events {
		if l.Kind == blackbox.Lapse && l.Value >= silent/2 && match(l) {
			return l, true
		}
	}
	return blackbox.Event{}, false
}

// lapsedAlone reports whether at most half of the other workers shared p's lapse l. If more did, the host
// was busy, which does not explain why they dropped p.
func (x *analysis) lapsedAlone(p *worker, l blackbox.Event) bool {
	lapsed, others := 0, 0
	for _, q := range x.workers {
		if q == p || len(q.box.Events) == 0 {
			continue
		}
		others++
		if _, ok := q.lapse(0, func(e blackbox.Event) bool {
			return min(e.Time, l.Time)-max(e.Time-e.Value, l.Time-l.Value) > l.Value/2
		}); ok {
			lapsed++
		}
	}
	return 2*lapsed <= others
}

// rejoinedAt returns the time of p's first view after the given time.
func (x *analysis) rejoinedAt(p *worker, after int64) (int64, bool) {
	for _, e := range p.box.Events {
		if e.Kind == blackbox.View && e.Time > after {
			return e.Time, true
		}
	}
	return 0, false
}
