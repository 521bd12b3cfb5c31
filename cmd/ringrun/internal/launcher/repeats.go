package launcher

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/elastic/event"
)

// A stallLog remembers what the user was told of peers that keep others waiting, so that notices print it
// once though all peers report it. Further down, reasons do the same for failures.
type stallLog struct {
	stalls map[string]stalls
	slow   map[string]pace // by the IDs of peers, which are never used again
}

// A pace is what was reported and printed of a peer's speed.
type pace struct {
	slow  bool // as reported
	times int  // how often it has become slow
	told  bool // the last line about it said that it is slow
}

// Stalls are the waits for one peer. One wait may go on over many steps.
type stalls struct {
	last  uint64 // step that waited
	times int
}

// isNews reports whether a wait is worth a line. One that comes again and again, as
// when a peer alone tests the model after each epoch, is told more and more seldom.
func (l *stallLog) isNews(step uint64, who []string, what string) (news bool) {
	if l.stalls == nil {
		l.stalls = map[string]stalls{}
	}
	for _, id := range who {
		if strings.Contains(what, id+" (does not answer") {
			id += " silent"
		}
		s, known := l.stalls[id]
		if !known || step > s.last+1 {
			s.times++
			news = news || s.times <= 4 || s.times&(s.times-1) == 0
		}
		s.last = max(s.last, step)
		l.stalls[id] = s
	}
	return news
}

// slow names a peer that computes slower than the others, or no longer does.
func (n *notices) slow(s *event.SlowPeer, is bool) {
	if s == nil || n.stopping() || !n.stalls.paceIsNews(s.ID, is) {
		return
	}
	text := s.ID + " is as fast as the others again"
	if is {
		text = s.String()
		if times := n.stalls.slow[s.ID].times; times > 1 {
			text += fmt.Sprintf(", for the %dth time", times)
		}
	}
	n.out.Note("%s", n.named(text))
}

// paceIsNews reports whether it is worth a line that a peer has become slow, or is no longer.
// What comes and goes, as on a busy host, is told the first time, the fourth, and then more
// and more seldom.
func (l *stallLog) paceIsNews(id string, slow bool) bool {
	p := l.slow[id]
	if p.slow == slow {
		return false
	}
	if l.slow == nil {
		l.slow = map[string]pace{}
	}
	was := p.told
	if p.slow = slow; slow {
		p.times++
		p.told = p.times == 1 || p.times > 2 && p.times&(p.times-1) == 0
	} else {
		p.told = false
	}
	l.slow[id] = p
	return p.told || was
}

// Reasons are the errors with which workers have reported failure. Most programs also print theirs, and
// many workers fail alike, so only the first worker's line is shown.
type reasons struct {
	mu    sync.Mutex
	first map[string]int // the worker that has printed it; -1: none yet
}

// hear records the reason in a report, before its worker prints it.
func (r *reasons) hear(report []byte) {
	if !bytes.Contains(report, []byte(event.Failed)) {
		return
	}
	var e event.Event
	if json.Unmarshal(report, &e) != nil || e.Kind != event.Failed || e.Error == "" {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first == nil {
		r.first = map[string]int{}
	}
	if _, known := r.first[e.Error]; !known {
		r.first[e.Error] = -1
	}
}

// repeats reports whether a line that a worker prints is a reason that another one has printed.
func (r *reasons) repeats(worker int, line []byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for why, first := range r.first {
		if strings.HasSuffix(string(line), why) {
			if first < 0 {
				r.first[why] = worker
			}
			return first >= 0 && first != worker
		}
	}
	return false
}

// shown reports whether a worker has printed the reason.
func (r *reasons) shown(why string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	first, known := r.first[why]
	return known && first >= 0
}
