// Package autopsy finds out why a run ended, or what went wrong in it, for "ringrun autopsy". [Examine]
// reads the black boxes of its peers (each peer's recent events, see package blackbox) and the launcher's
// records of how their processes exited, and names one [Fault] as the cause.
package autopsy

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

// Examine converts all times to one clock, collects the faults of single workers and of the group, and
// chooses the cause among them.
func Examine(c Case) Report {
	x := newAnalysis(c)
	for _, p := range x.workers {
		x.death(p)
		x.exclusions(p)
	}
	x.losses()
	x.pauses()
	x.divergences()
	x.stalls()
	x.checkpoints()
	slices.SortStableFunc(x.faults, func(a, b Fault) int { return cmp.Compare(a.Time, b.Time) })
	x.recoveries()
	r := Report{Run: x.run, Outcome: x.outcome(), Faults: x.faults, Missing: x.missing(), Unaligned: x.unaligned}
	r.Fault = choose(x.faults)
	r.Cause = x.sentence(r)
	for _, p := range x.workers {
		g := p.box.Gauge
		r.Peers = append(r.Peers, Peer{
			Name: p.name, IDs: p.ids, Host: p.host, Fate: x.fate(p), Step: g.Step, Phase: g.Phase,
			Seen: p.seen(), Memory: g.Memory, Copy: p.box.Header.Keeper,
		})
		if p.end != nil {
			r.Peers[len(r.Peers)-1].Traceback = p.end.Traceback
		}
	}
	r.Timeline = x.timeline(r)
	return r
}

// A Case is the input of Examine: everything recorded about a run.
type Case struct {
	Boxes []blackbox.Recording
	Ends  []blackbox.End
	// Boot is the boot ID of the host whose clock the report uses; see blackbox.Boot. Default: the host
	// of the first box.
	Boot string
	// Clocks are the measured offsets of other hosts' clocks from that one.
	Clocks []Clock
	// Look returns the current state of the process that a box belongs to. Default: Unknown.
	Look func(blackbox.Header) State
}

// A Clock records that the clock of a host is ahead by Ahead ± Slack nanoseconds.
type Clock struct {
	Boot         string
	Ahead, Slack int64
}

// A State is the current state of a process.
type State string

const (
	Unknown  State = ""
	Running  State = "running"
	Stopped  State = "stopped" // by SIGSTOP, or a debugger
	Gone     State = "gone"
	Rebooted State = "rebooted" // the host has rebooted since
)

// An Outcome is how a run ended, or GoesOn if it is still running.
type Outcome string

const (
	Well    Outcome = "ended well"
	GoesOn  Outcome = "goes on"
	Halted  Outcome = "was ended" // by its launcher, or by a signal
	Failed  Outcome = "failed"
	Nothing Outcome = "unknown"
)

// A Report is the result of Examine. Times are Unix nanoseconds.
type Report struct {
	Run      string  `json:"run"`
	Outcome  Outcome `json:"outcome"`
	Cause    string  `json:"cause"` // one line
	Fault    *Fault  `json:"fault,omitempty"`
	Faults   []Fault `json:"faults,omitempty"` // all faults, by time
	Peers    []Peer  `json:"peers"`
	Timeline []Line  `json:"timeline"`
	// Missing lists the peers without any record, Unaligned those whose clock offset is unknown.
	Missing   []string `json:"missing,omitempty"`
	Unaligned []string `json:"unaligned,omitempty"`
}

// A Peer is one process of the run.
type Peer struct {
	Name   string   `json:"name"`
	IDs    []string `json:"ids"` // several if it has rejoined
	Host   string   `json:"host"`
	Fate   string   `json:"fate"`
	Step   uint64   `json:"step"` // committed
	Phase  string   `json:"phase"`
	Seen   int64    `json:"seen"` // the last sign of life
	Memory uint64   `json:"memory"`
	Copy   string   `json:"copy,omitempty"` // if only a copy of the box is left, the peer that kept it

	Traceback string `json:"traceback,omitempty"` // of a Python script that has failed
}

// An analysis is the working state of Examine.
type analysis struct {
	Case
	run       string
	workers   []*worker
	byID      map[string]*worker
	faults    []Fault
	unaligned []string
}

// A worker is one process of the run.
type worker struct {
	name  string
	ids   []string
	box   blackbox.Recording // times are in the common clock; zero if there is no box
	end   *blackbox.End      // likewise; nil if the exit was not recorded
	state State
	host  string
	boot  string
}

func newAnalysis(c Case) *analysis {
	x := &analysis{Case: c, byID: map[string]*worker{}}
	if x.Look == nil {
		x.Look = func(blackbox.Header) State { return Unknown }
	}
	for _, b := range blackbox.Combine(c.Boxes) {
		h := b.Header
		x.workers = append(x.workers, &worker{box: b, ids: idsOf(b), host: h.Host, boot: h.Boot, state: x.Look(h)})
		x.run = cmp.Or(x.run, h.Run)
	}
	for _, e := range c.Ends {
		x.matchEnd(e)
	}
	x.name()
	x.align()
	return x
}

func idsOf(r blackbox.Recording) []string {
	all := []string{r.Header.ID}
	for _, e := range r.Events {
		if e.Kind == blackbox.Named && e.Peer != "" && !slices.Contains(all, e.Peer) {
			all = append(all, e.Peer)
		}
	}
	return all
}

// matchEnd attaches an exit record to its worker, or adds a worker without a box.
func (x *analysis) matchEnd(e blackbox.End) {
	x.run = cmp.Or(x.run, e.Run)
	for _, p := range x.workers {
		h := p.box.Header
		isWithin := e.Began > 0 && e.Began <= h.Began && h.Began <= e.Time // a wrapper script has another PID
		if h.ID == e.ID && (h.PID == e.PID || isWithin || h.Boot != e.Boot) && (p.end == nil || p.end.Time == e.Time) {
			p.end, p.host = &e, cmp.Or(p.host, e.Host)
			return
		}
	}
	x.workers = append(x.workers, &worker{ids: []string{e.ID}, end: &e, host: e.Host, boot: e.Boot, state: Gone})
}

// name names each worker by its ID without the random suffix, where that is unique.
func (x *analysis) name() {
	count := map[string]int{}
	for _, p := range x.workers {
		count[base(p.ids[0])]++
	}
	for _, p := range x.workers {
		p.name = p.ids[0]
		if b := base(p.ids[0]); count[b] == 1 {
			p.name = b
		}
		for _, id := range p.ids {
			x.byID[id] = p
		}
	}
}

func base(id string) string {
	if i := strings.LastIndexByte(id, '-'); i > 0 {
		return id[:i]
	}
	return id
}

// withNames replaces the IDs in a text by names.
func (x *analysis) withNames(text string) string {
	ids := slices.SortedFunc(maps.Keys(x.byID), func(a, b string) int { // one may begin with another
		return cmp.Or(cmp.Compare(len(b), len(a)), strings.Compare(a, b))
	})
	for _, id := range ids {
		text = strings.ReplaceAll(text, id, x.byID[id].name)
	}
	return text
}

func (x *analysis) nameOf(id string) string {
	if p := x.byID[id]; p != nil {
		return p.name
	}
	return id
}

// seen returns the time of the worker's last sign of life.
func (p *worker) seen() int64 {
	t := p.box.Gauge.Time
	if n := len(p.box.Events); n > 0 {
		t = max(t, p.box.Events[n-1].Time)
	}
	if p.end != nil && t == 0 {
		t = p.end.Time
	}
	return t
}

// last returns the newest event of one of the kinds.
func (p *worker) last(kinds ...blackbox.Kind) (blackbox.Event, bool) {
	for _, e := range slices.Backward(p.box.Events) {
		if slices.Contains(kinds, e.Kind) {
			return e, true
		}
	}
	return blackbox.Event{}, false
}

// left reports whether the worker ended normally.
func (p *worker) left() bool {
	_, ok := p.last(blackbox.Done, blackbox.Drained, blackbox.Over)
	return ok
}

// events yields the events of some kinds from all boxes, each with its worker.
func (x *analysis) events(kinds ...blackbox.Kind) iter.Seq2[*worker, blackbox.Event] {
	return func(yield func(*worker, blackbox.Event) bool) {
		for _, p := range x.workers {
			for _, e := range p.box.Events {
				if slices.Contains(kinds, e.Kind) && !yield(p, e) {
					return
				}
			}
		}
	}
}

func (x *analysis) outcome() Outcome {
	switch {
	case slices.ContainsFunc(x.workers, func(p *worker) bool { return p.state == Running || p.state == Stopped }):
		return GoesOn
	case slices.ContainsFunc(x.workers, (*worker).left):
		return Well
	case slices.ContainsFunc(x.faults, func(f Fault) bool { return f.What == Ended }):
		return Halted
	case len(x.workers) > 0:
		return Failed
	}
	return Nothing
}

// missing returns the peers that were in a view, and have no record.
func (x *analysis) missing() (all []string) {
	for _, e := range x.events(blackbox.View) {
		for _, id := range e.Peers {
			if x.byID[id] == nil && !slices.Contains(all, id) {
				all = append(all, id)
			}
		}
	}
	slices.Sort(all)
	return all
}

// fate describes in a few words how a worker ended.
func (x *analysis) fate(p *worker) string {
	switch e, _ := p.last(blackbox.Done, blackbox.Drained, blackbox.Over); e.Kind {
	case blackbox.Drained:
		return "drained"
	case blackbox.Over:
		return "came back when the run had ended"
	case blackbox.Done:
		return "done"
	}
	for _, f := range slices.Backward(x.faults) {
		if f.Peer == p.name && f.fatal {
			return f.Text
		}
	}
	switch {
	case p.state != Unknown && p.state != Gone:
		return string(p.state)
	case p.end != nil && p.end.Signal == "" && p.end.Status == 0:
		return "ended with status 0"
	}
	return "not known"
}

// at formats Unix nanoseconds as a time of day.
func at(t int64) string { return time.Unix(0, t).Format("15:04:05.000") }
