package strangers

import (
	"fmt"
	"net/netip"
	"sync"
	"time"
)

// reports is a rate-limited log of the connections that a listener has refused. The first refusal
// is logged at once; later ones are counted by source address, and summarized once a minute.
type reports struct {
	report func(line string)

	mu     sync.Mutex // guards the fields below
	closed bool
	timer  *time.Timer // runs until the next line is allowed; nil: it is allowed now
	counts map[netip.Prefix]*count
	others int // refusals from sources beyond maxSources
}

const (
	// reportTime is the minimum time between two lines.
	reportTime = time.Minute
	// maxSources bounds the sources that are counted separately.
	maxSources = 64
)

type count struct {
	n   int
	why string // of the last
}

func newReports(report func(line string)) *reports {
	if report == nil {
		report = func(string) {}
	}
	return &reports{report: report, counts: map[netip.Prefix]*count{}}
}

func (r *reports) add(from netip.Prefix, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch c := r.counts[from]; {
	case r.closed:
		return
	case c != nil:
		c.n++
		c.why = why
	case len(r.counts) < maxSources:
		r.counts[from] = &count{1, why}
	default:
		r.others++
	}
	if r.timer == nil {
		r.flush()
		r.timer = time.AfterFunc(reportTime, r.onTimer)
	}
}

// onTimer logs the refusals of the last interval, or ends the rate limiting if there were none.
func (r *reports) onTimer() {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.closed:
	case len(r.counts) == 0:
		r.timer = nil
	default:
		r.flush()
		r.timer.Reset(reportTime)
	}
}

// flush logs and resets the counts. It is called with r.mu held.
func (r *reports) flush() {
	if len(r.counts) == 0 {
		return
	}
	var most netip.Prefix
	var top *count
	rest := r.others
	for from, c := range r.counts {
		rest += c.n
		if top == nil || c.n > top.n {
			most, top = from, c
		}
	}
	rest -= top.n
	line := fmt.Sprintf("refused %s from %s: %s", connections(top.n), place(most), top.why)
	if rest > 0 {
		line += fmt.Sprintf(" (and %s from elsewhere)", connections(rest))
	}
	clear(r.counts)
	r.others = 0
	r.report(line)
}

func connections(n int) string {
	if n == 1 {
		return "a connection"
	}
	return fmt.Sprint(n, " connections")
}

func place(from netip.Prefix) string {
	switch {
	case !from.IsValid():
		return "this host"
	case from.IsSingleIP():
		return from.Addr().String()
	}
	return from.String()
}

func (r *reports) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.timer != nil {
		r.timer.Stop()
	}
	if !r.closed {
		r.flush()
	}
	r.closed = true
}
