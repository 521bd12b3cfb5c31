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

// death adds a fault if a worker has not ended normally. Examine calls it, and exclusions and losses below,
// to find what happened to single workers.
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
		f.What, f.Time, f.Text = Exited, p.end.Time, fmt.Sprintf("ended with status %d, without a word to the others", p.end.Status)
		if p.end.Last != "" {
			f.Text += ": " + p.end.Last
		}
	case p.left() || p.end != nil || p.state == Running || p.state == Stopped:
		return
	default:
		f.What, f.Text = x.vanished(p)
	}
	lost := x.lostAt(p)
	f.minor = p.left() || lost > 0 && f.Time > lost+int64(time.Second) // the others did not need it any more
	if f.class() == 3 {
		f = p.doing(f)
		f.Time = min(f.Time, x.noticed(p, f.Time))
	}
	x.add(p, f)
}

// noticed returns when the other peers noticed that a worker was gone, if that was before its agent did.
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
		return HostGone, "was on a host that has started again since"
	case p.box.Header.Keeper != "":
		return HostGone, fmt.Sprintf("is gone, or out of reach, with its host: only the copy of its black box at %s is left", x.nameOf(p.box.Header.Keeper))
	case p.state == Gone:
		return Vanished, "is gone, and its end was not recorded: it was killed together with its launcher, or has exited without a word"
	}
	return Vanished, "has not been heard of since"
}

// memory says how much a process had, and how much it might have.
func (p *worker) memory() string {
	used := max(p.end.Memory, p.box.Gauge.Memory)
	limit := cmp.Or(p.box.Header.Limit, p.end.Limit) // its own first: a script may have put it into another cgroup
	return event.InUse(used, limit)
}

// lostAt returns when the others first made a view without a worker that did not come back; 0 if they
// did not.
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

// proven reports whether some peer had proof that a worker was dead when the others lost it.
func (x *analysis) proven(p *worker, lost int64) bool {
	for _, e := range x.events(blackbox.Dead) {
		if x.byID[e.Peer] == p && e.Time < lost+soon && e.Time > lost-5*soon {
			return true
		}
	}
	return false
}

// losses adds a fault for each worker that the others went on without although it was not dead, unless
// its own box says so: see exclusions.
func (x *analysis) losses() {
	for _, p := range x.workers {
		lost := x.lostAt(p)
		if _, said := p.last(blackbox.Excluded); lost == 0 || said || p.left() || len(p.box.Events) == 0 || x.proven(p, lost) || x.drains(p, lost) {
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
			f.What, f.Text = Frozen, "stopped: there is no sign of life from it since, and the others went on without it"
		default:
			f.What, f.Time = Cut, x.suspected(p, lost)
			f.Text = "was cut off: it ran, but the others heard nothing from it, and went on without it"
		}
		if f.What == Frozen && !lapsed { // else the gauge is of a later time
			f = p.doing(f)
		}
		x.add(p, f)
	}
}

// suspected returns when a process was suspected first before it was lost.
func (x *analysis) suspected(p *worker, lost int64) int64 {
	t := lost
	for _, e := range x.events(blackbox.Suspect, blackbox.Silent) {
		if x.byID[e.Peer] == p && e.Time > lost-10*soon {
			t = min(t, e.Time)
		}
	}
	return t
}

// exclusions adds a fault for each time that a worker found that the others had gone on without it.
func (x *analysis) exclusions(p *worker) {
	for _, e := range p.box.Events {
		if e.Kind != blackbox.Excluded || x.drains(p, e.Time) {
			continue
		}
		f := Fault{What: Cut, Time: e.Time, Text: "was cut off: it ran, but heard nothing from the others, who went on without it"}
		around := func(l blackbox.Event) bool { return l.Time > e.Time-5*soon && l.Time < e.Time+soon }
		if l, ok := p.lapse(p.box.Header.Silent, around); ok && x.own(p, l) {
			f.What, f.Time, f.Text = Frozen, l.Time-l.Value, frozen(l)
		} else {
			f.Time = x.suspected(p, e.Time)
		}
		if back, ok := x.back(p, e.Time); ok {
			f.Text += fmt.Sprintf("; it joined again %v later", event.Short(time.Duration(back-e.Time)))
		}
		x.add(p, f)
	}
}

// drains reports whether a process left the others because it was asked to: they
// then go on without it, too.
func (x *analysis) drains(p *worker, left int64) bool {
	e, asked := p.last(blackbox.Draining)
	_, back := x.back(p, left)
	if lost := x.lostAt(p); lost > 0 { // what it was asked later is not why they went on
		left = min(left, lost)
	}
	return asked && e.Time < left && !back
}

func frozen(l blackbox.Event) string {
	return fmt.Sprintf("did not run for %v (it was stopped, or got no processor), and the others went on without it", event.Short(time.Duration(l.Value)))
}

// lapse returns the first time that the worker did not run for half of silent or more, of those that
// then accepts.
func (p *worker) lapse(silent int64, then func(blackbox.Event) bool) (blackbox.Event, bool) {
	for _, l := range p.box.Events {
		if l.Kind == blackbox.Lapse && l.Value >= silent/2 && then(l) {
			return l, true
		}
	}
	return blackbox.Event{}, false
}

// own reports whether only this worker had a lapse. If most others had one at the same time, the host
// was busy, which does not explain why they lost this one.
func (x *analysis) own(p *worker, l blackbox.Event) bool {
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

// back returns when a worker was next in a view, after some time.
func (x *analysis) back(p *worker, after int64) (int64, bool) {
	for _, e := range p.box.Events {
		if e.Kind == blackbox.View && e.Time > after {
			return e.Time, true
		}
	}
	return 0, false
}
