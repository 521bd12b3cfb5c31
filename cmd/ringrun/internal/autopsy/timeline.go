package autopsy

import (
	"cmp"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
)

// The timeline of a Report: the events of all black boxes and the faults, merged by time. Hosts have
// different clocks, so align, in the second half of the file, first converts all times to one of them.

// A Line is one entry of the timeline: a fault, or an event of one or more peers.
type Line struct {
	Time   int64    `json:"time"`
	Peers  []string `json:"peers"`
	Text   string   `json:"text"`
	Weight int      `json:"weight"` // 3: a fault; 2: a consequence; 1: another event; 0: a detail
}

// timeline merges the events of all boxes with the faults.
func (x *analysis) timeline(r Report) []Line {
	var all []Line
	for _, f := range r.Faults {
		all = append(all, Line{f.Time, []string{f.Peer}, f.Text, 3})
	}
	for _, p := range x.workers {
		for _, e := range p.box.Events {
			text, weight := event.Sentence(e)
			all = append(all, Line{e.Time, []string{p.name}, x.withNames(text), weight})
		}
	}
	slices.SortStableFunc(all, func(a, b Line) int {
		return cmp.Or(cmp.Compare(a.Time, b.Time), cmp.Compare(b.Weight, a.Weight))
	})
	return mergeLines(all)
}

// mergeLines joins lines that have the same text within a second.
func mergeLines(lines []Line) (out []Line) {
	newest := map[string]int{}
	for _, l := range lines {
		i, ok := newest[l.Text]
		if ok && l.Time-out[i].Time < int64(time.Second) && l.Weight == out[i].Weight {
			if !slices.Contains(out[i].Peers, l.Peers[0]) {
				out[i].Peers = append(out[i].Peers, l.Peers[0])
			}
			continue
		}
		newest[l.Text] = len(out)
		out = append(out, l)
	}
	return out
}

// Important shortens a timeline to at most the given number of lines. It drops weight 0, and weight 1
// unless within 10 s of f. While too many remain it drops weight 1, then 2, then the oldest faults.
func Important(lines []Line, f *Fault, most int) []Line {
	const around = int64(10 * time.Second)
	out := slices.DeleteFunc(slices.Clone(lines), func(l Line) bool {
		near := f != nil && l.Time > f.Time-around && l.Time < f.Time+around
		return l.Weight < 1 || l.Weight == 1 && !near
	})
	for weight := 1; len(out) > most && weight < 3; weight++ {
		out = slices.DeleteFunc(out, func(l Line) bool { return l.Weight == weight })
	}
	if len(out) > most {
		out = out[len(out)-most:]
	}
	return out
}

// An offset is one measurement: the clock of host to is ahead of that of host from by ahead ± slack ns.
type offset struct {
	from, to     string // boot IDs, which identify a host's clock
	ahead, slack int64
}

// align converts all times to one clock. Workers with the same boot ID share a clock; between hosts it
// follows the chain of measured offsets with the least total uncertainty.
func (x *analysis) align() {
	here := func(p *worker) bool { return p.boot == x.Boot }
	if !slices.ContainsFunc(x.workers, here) && len(x.Clocks) == 0 && len(x.workers) > 0 {
		x.Boot = x.workers[0].boot // no worker ran on that host
	}
	ahead := clocksAhead(x.Boot, x.offsets())
	for _, p := range x.workers {
		d, ok := ahead[p.boot]
		if !ok && p.boot != "" {
			x.unaligned = append(x.unaligned, p.name)
		}
		p.shift(-d, ahead)
	}
}

func (x *analysis) offsets() (all []offset) {
	for _, c := range x.Clocks {
		all = append(all, offset{x.Boot, c.Boot, c.Ahead, c.Slack})
	}
	for p, e := range x.events(blackbox.Clock) {
		if to := x.byID[e.Peer]; to != nil && to.boot != p.boot {
			all = append(all, offset{p.boot, to.boot, e.Value, e.Slack}, offset{to.boot, p.boot, -e.Value, e.Slack})
		}
	}
	return all
}

// clocksAhead returns, by boot ID, how far each clock is ahead of from. It runs Bellman-Ford with slack
// as the distance.
func clocksAhead(from string, offsets []offset) map[string]int64 {
	ahead, slack := map[string]int64{from: 0}, map[string]int64{from: 0}
	for changed := true; changed; {
		changed = false
		for _, b := range offsets {
			s, ok := slack[b.from]
			if !ok {
				continue
			}
			if have, ok := slack[b.to]; !ok || s+b.slack < have {
				ahead[b.to], slack[b.to] = ahead[b.from]+b.ahead, s+b.slack
				changed = true
			}
		}
	}
	return ahead
}

// shift adds by to the times in p's box. The exit record is converted by the clock of the host that wrote it.
func (p *worker) shift(by int64, ahead map[string]int64) {
	events := slices.Clone(p.box.Events)
	for i := range events {
		events[i].Time += by
	}
	p.box.Events = events
	if p.box.Gauge.Turn > 0 {
		p.box.Gauge.Time += by
		p.box.Gauge.Since += by
	}
	if p.end != nil {
		e := *p.end
		e.Time -= ahead[e.Boot]
		e.Began -= ahead[e.Boot]
		p.end = &e
	}
}
