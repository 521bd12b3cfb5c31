package autopsy

import (
	"cmp"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
)

// A Line is one line of the timeline of a Report: a fault, or an event of one or more peers.
type Line struct {
	Time   int64    `json:"time"`
	Peers  []string `json:"peers"`
	Text   string   `json:"text"`
	Weight int      `json:"weight"` // 3: a fault; 2: what came of it; 1: the rest of the story; 0: details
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

// Important shortens a timeline to at most so many lines. It keeps faults and their consequences, and
// lesser events only near the time of f.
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

// An offset says by how much the clock of one host is ahead of another's, as one
// peer found it.
type offset struct {
	from, to     string // boots
	ahead, slack int64
}

// align converts all times to one clock. Workers with the same boot ID share a clock; between hosts it
// follows the chain of measured offsets with the least total slack.
func (x *analysis) align() {
	here := func(p *worker) bool { return p.boot == x.Boot }
	if !slices.ContainsFunc(x.workers, here) && len(x.Clocks) == 0 && len(x.workers) > 0 {
		x.Boot = x.workers[0].boot // this host has no part in it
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

// clocksAhead returns by how much each clock is ahead of that of one boot: shortest paths by slack, with
// Bellman-Ford.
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

// shift moves all times of a process. Its end may have been seen by another host.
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
