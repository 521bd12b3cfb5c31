package launcher

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/elastic/event"
)

// Filters against repeated messages. Every peer reports the same stall, slow peer or failure, often many
// times. notices asks a stallLog whether a stall or a slow peer is worth a line, and links.forward asks reasons
// whether a line on stderr only repeats another worker's error.

// A stallLog counts, for each peer, how often it has kept the others waiting or become slow.
type stallLog struct {
	stalls map[string]stalls
	slow   map[string]pace // by peer ID; IDs are never reused
}

// A pace is the reported and the printed state of a peer's speed.
type pace struct {
	slow  bool // as reported
	times int  // how often it has become slow
	told  bool // the last line about it said that it is slow
}

// stalls counts the waits for one peer. A wait over consecutive steps counts once.
type stalls struct {
	last  uint64 // the last step that waited
	times int
}

// isNews reports whether a wait should be printed: the first four for a peer, then the 8th, 16th, and so on.
// Waits recur, for example, when one peer evaluates the model after each epoch.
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

// slow prints that a peer computes slower than the others, or has recovered.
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

// paceIsNews reports whether a change of a peer's speed should be printed. For a peer that keeps changing, as
// on a busy host, only the 1st, 4th, 8th, … slowdown is printed, each with its recovery.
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

// refusalStart begins a refusal of the Python package; see shorten_refusals in errors.py.
const refusalStart = "ringrun.Error: "

// reasons holds the errors with which workers have reported failure. Most programs also print theirs, and
// many workers fail alike, so only the first worker's line is shown.
type reasons struct {
	mu    sync.Mutex
	first map[string]int // the worker that has printed it; -1: none yet
	// repeating has the workers whose last line was part of a repeated refusal.
	repeating map[int]bool
}

// record notes the error in a Failed report, which arrives before the worker prints that error.
func (r *reasons) record(report []byte) {
	if !bytes.Contains(report, []byte(event.Failed)) {
		return
	}
	var e event.Event
	if json.Unmarshal(report, &e) != nil || e.Kind != event.Failed || e.Error == "" {
		return
	}
	r.add(e.Error)
}

// recordRefusal notes the error in a line of stderr, if that is a refusal of the Python package. A script prints its
// refusal before its peer reports it, and may have no peer yet.
func (r *reasons) recordRefusal(line []byte) {
	if why := refusalIn(string(line)); why != "" {
		r.add(why)
	}
}

// refusalIn returns the refusal in a line as a peer would report it, or "".
func refusalIn(line string) string {
	if _, text, found := strings.Cut(line, refusalStart); found {
		return "Error: " + text
	}
	return ""
}

func (r *reasons) add(why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first == nil {
		r.first = map[string]int{}
		r.repeating = map[int]bool{}
	}
	if _, known := r.first[why]; !known {
		r.first[why] = -1
	}
}

// repeats reports whether a worker's line ends with an error that another worker has already printed.
func (r *reasons) repeats(worker int, line []byte) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	// A refusal may go on with an indented example.
	if r.repeating[worker] && (len(line) == 0 || line[0] == ' ') {
		return true
	}
	delete(r.repeating, worker)

	for why, first := range r.first {
		if strings.HasSuffix(string(line), why) {
			if first < 0 {
				r.first[why] = worker
			}
			isRepeat := first >= 0 && first != worker
			r.repeating[worker] = isRepeat && bytes.Contains(line, []byte(refusalStart))
			return isRepeat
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
