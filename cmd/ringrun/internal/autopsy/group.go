package autopsy

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
)

// Faults of the group as a whole, for Examine: a lost quorum, diverged states, stalled steps and failed
// checkpoints. The end of the file words the one-line cause of a Report.

// pauses adds a fault for each time that a peer waited for a quorum. If the missing peers were running,
// it also blames the network.
func (x *analysis) pauses() {
	var cut *Fault
	for _, p := range x.workers {
		for i, e := range p.box.Events {
			if e.Kind != blackbox.Paused {
				continue
			}
			f := Fault{What: Partition, Time: e.Time, Text: "could not continue: " + e.Text}
			if over := slices.IndexFunc(p.box.Events[i:], func(e blackbox.Event) bool { return e.Kind == blackbox.Resumed }); over >= 0 {
				f.until, f.minor = p.box.Events[i+over].Time, true
			}
			x.add(p, f)
			if missed := x.missed(e); len(missed) > 0 && (cut == nil || e.Time < cut.Time) {
				cut = &Fault{What: Cut, Peer: p.name, Host: p.host, Time: e.Time, until: f.until, Text: fmt.Sprintf(
					"was cut off by the network from %s, which kept running, and too few peers could reach each other to continue", strings.Join(missed, ", "))}
			}
		}
	}
	if cut != nil {
		x.faults = append(x.faults, *cut)
	}
}

// missed returns the workers that a Paused event names and that were still running then.
func (x *analysis) missed(e blackbox.Event) (names []string) {
	for _, q := range x.workers {
		if slices.ContainsFunc(q.ids, func(id string) bool { return strings.Contains(e.Text, id) }) && q.seen() > e.Time {
			names = append(names, q.name)
		}
	}
	return names
}

// divergences adds a fault for each time that the peers' states differed, once, although all peers record it.
func (x *analysis) divergences() {
	told := map[string]bool{}
	for who, e := range x.events(blackbox.Diverged) {
		if told[e.Text] {
			continue
		}
		told[e.Text] = true
		if len(e.Peers) > 0 && x.byID[e.Peers[0]] != nil {
			who = x.byID[e.Peers[0]]
		}
		f := Fault{What: Diverged, Time: e.Time, Step: e.Step, Text: "had a state that differed from the other peers': " + e.Text}
		for _, id := range e.Peers[min(1, len(e.Peers)):] {
			f.Also = append(f.Also, x.nameOf(id))
		}
		x.add(who, f)
	}
}

// steps returns the most steps that any peer has committed.
func (x *analysis) steps() uint64 {
	n := uint64(0)
	for _, p := range x.workers {
		n = max(n, p.box.Gauge.Step)
	}
	return n
}

// stalls adds a fault for each peer that kept the others waiting. If a step followed, it was only slow.
func (x *analysis) stalls() {
	told := map[string]bool{}
	for _, e := range x.events(blackbox.Stalled) {
		for _, id := range e.Peers {
			if key := fmt.Sprint(id, " ", e.Step); !told[key] {
				told[key] = true
				x.stall(e, id)
			}
		}
	}
}

// stall adds the fault that peer id kept the others waiting. It parses the event's text, which has the
// form "p1 (computing, 2.1s), p2 (does not answer)".
func (x *analysis) stall(e blackbox.Event, id string) {
	who := x.byID[id]
	if who == nil {
		who = &worker{name: id}
	}
	_, what, _ := strings.Cut(e.Text, id+" (")
	what, _, _ = strings.Cut(what, ")")
	f := Fault{What: Stuck, Time: e.Time, Step: e.Step + 1, Phase: what, Text: "kept the others waiting: " + what}

	// The gauge has the peer's last phase, which may have begun between its answer and the event.
	g := who.box.Gauge
	silent := strings.HasPrefix(what, "does not answer")
	samePhase := silent || strings.HasPrefix(what, g.Phase)
	if g.Turn > 0 && g.Step == e.Step && g.Since < e.Time && samePhase {
		f.Time = g.Since
		f.Text = fmt.Sprintf("kept the others waiting: %s since %s, for %v", g.Phase, at(g.Since), event.Short(time.Duration(who.seen()-g.Since)))
	}
	if x.steps() > e.Step || silent {
		f.What = ShortStall
	}
	x.add(who, f)
}

// checkpoints adds a fault for each worker whose last checkpoint could not be written.
func (x *analysis) checkpoints() {
	for _, p := range x.workers {
		if e, ok := p.last(blackbox.Checkpoint); ok && e.Text != "" {
			f := Fault{What: NoCheck, Time: e.Time, Step: e.Step, Text: "could not write a checkpoint: " + e.Text}
			if strings.Contains(e.Text, "no space left") || strings.Contains(e.Text, "quota exceeded") {
				f.What, f.Text = DiskFull, "could not write a checkpoint, because the disk is full: "+e.Text
			}
			x.add(p, f)
		}
	}
}

// recoveries sets, for each root cause, how long the other peers took to commit their next step.
func (x *analysis) recoveries() {
	for i := range x.faults {
		f := &x.faults[i]
		if f.class() < 3 || f.What == Stuck {
			continue
		}
		first := int64(0)
		for p, e := range x.events(blackbox.WentOn) {
			if p.name != f.Peer && e.Time >= f.Time && (first == 0 || e.Time < first) {
				first = e.Time
			}
		}
		if first > 0 {
			f.WentOn, f.until = time.Duration(first-f.Time), first
		}
	}
}

// sentence returns the text of Report.Cause.
func (x *analysis) sentence(r Report) string {
	if r.Fault == nil || r.Fault.class() < 2 && r.Outcome == Well || r.Fault.What == ShortStall && r.Outcome != Failed {
		return x.noFault(r)
	}
	f := *r.Fault
	var b strings.Builder
	b.WriteString(f.Peer)
	if f.Host != "" {
		b.WriteString(" on host " + f.Host)
	}
	fmt.Fprintf(&b, " %s, at %s", f.Text, at(f.Time))
	if f.Step > 0 {
		fmt.Fprintf(&b, ", in step %d", f.Step)
	}
	if f.Phase != "" && f.What != Stuck {
		b.WriteString(" (" + f.Phase + ")")
	}
	if len(f.Also) > 0 && f.What == Diverged {
		b.WriteString("; so did " + strings.Join(f.Also, ", "))
	}
	switch {
	case f.WentOn > 0:
		fmt.Fprintf(&b, "; the others continued %v later", event.Short(f.WentOn))
		if r.Outcome == Well {
			b.WriteString(", and finished normally")
		}
	case f.class() == 3 && f.until == 0 && r.Outcome != Well && r.Outcome != GoesOn:
		b.WriteString("; no step was completed after that")
	}
	return b.String()
}

// noFault returns that text for a run without a relevant fault.
func (x *analysis) noFault(r Report) string {
	drained, done := 0, 0
	for _, p := range x.workers {
		if _, ok := p.last(blackbox.Drained); ok {
			drained++
		} else if p.left() {
			done++
		}
	}
	switch {
	case len(x.workers) == 0:
		return "no records of this run are left"
	case r.Outcome == GoesOn:
		return fmt.Sprintf("nothing went wrong so far: the run is still in progress, after step %d", x.steps())
	case r.Outcome == Failed || r.Outcome == Halted:
		return fmt.Sprintf("no fault is recorded, but no peer finished normally; the last step was %d", x.steps())
	case drained > 0:
		return fmt.Sprintf("nothing went wrong: %d peers finished normally after step %d, %d had been drained", done, x.steps(), drained)
	}
	return fmt.Sprintf("nothing went wrong: %d peers finished normally after step %d", done, x.steps())
}
