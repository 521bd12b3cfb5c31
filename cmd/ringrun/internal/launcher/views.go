package launcher

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A viewLog turns the views (numbered lists of the peers in the group) that all workers report into one line
// each, such as "view 3: 2 peers (p1 was lost)", for notices to print. A view that lacks a peer is held back
// until it is known whether that peer finished, left or was lost.
type viewLog struct {
	founding bool           // this launcher founds a run of several: view 1, the founder alone, is not printed
	index    map[string]int // the worker number for each peer ID of this launcher
	finished map[string]bool
	left     map[string]bool // peers that have asked to leave, or were asked to
	single   bool            // this launcher has one slot; its worker is left out of the changes

	epoch uint64 // the number of the last view printed
	peers []string
	held  []heldView // later views, in order
}

type heldView struct {
	epoch uint64
	peers []string
}

// add queues a view, and reports whether it is newer than all before.
func (l *viewLog) add(epoch uint64, peers []string) bool {
	last := l.epoch
	if n := len(l.held); n > 0 {
		last = l.held[n-1].epoch
	}
	if epoch <= last {
		return false
	}
	l.held = append(l.held, heldView{epoch, slices.Clone(peers)})
	return true
}

// leave records peers that have left on request.
func (l *viewLog) leave(ids []string) {
	for _, id := range ids {
		if l.left == nil {
			l.left = map[string]bool{}
		}
		l.left[id] = true
	}
}

// has reports whether the newest view that was reported has the peer.
func (l *viewLog) has(id string) bool { return slices.Contains(l.newest(), id) }

// newest returns the peers of the newest view that was reported.
func (l *viewLog) newest() []string {
	if n := len(l.held); n > 0 {
		return l.held[n-1].peers
	}
	return l.peers
}

// others reports whether the newest view has peers of other launchers.
func (l *viewLog) others() bool {
	return slices.ContainsFunc(l.newest(), func(id string) bool { _, ours := l.index[id]; return !ours })
}

// lines formats the held views, and stops at one that lacks a peer for an unknown reason. With all set it
// formats every view, and calls such a peer lost.
func (l *viewLog) lines(all bool, running func(worker int) bool) []string {
	var lines []string
	for len(l.held) > 0 && (all || !l.unsure(l.held[0].peers, running)) {
		if line, ok := l.line(l.held[0].epoch, l.held[0].peers); ok {
			lines = append(lines, line)
		}
		l.held = l.held[1:]
	}
	return lines
}

// unsure reports whether a peer is missing from the next view for a reason that is not known yet.
func (l *viewLog) unsure(peers []string, running func(worker int) bool) bool {
	return slices.ContainsFunc(l.peers, func(id string) bool {
		w, mine := l.index[id]
		return !slices.Contains(peers, id) && !l.finished[id] && !l.left[id] && !l.returned(id, peers) && (!mine || running(w))
	})
}

// line formats the next view. It returns false for the founder's first view, and if peers have only finished.
func (l *viewLog) line(epoch uint64, peers []string) (string, bool) {
	var joined, lost, done, left, back []string
	for _, id := range peers {
		switch {
		case l.peers == nil || slices.Contains(l.peers, id) || l.own(id):
		case l.returned(id, l.peers):
			back = append(back, id)
		default:
			joined = append(joined, id)
		}
	}
	for _, id := range l.peers {
		switch {
		case slices.Contains(peers, id) || l.own(id) || l.returned(id, back):
		case l.left[id]:
			left = append(left, id)
		case l.finished[id]:
			done = append(done, id)
		default:
			lost = append(lost, id)
		}
	}
	if l.founding && l.epoch <= 1 {
		joined = nil // the group assembles
	}
	onlyDone := len(done) > 0 && len(lost)+len(left)+len(joined) == 0
	alone := l.founding && epoch == 1
	l.epoch, l.peers = epoch, peers
	if onlyDone || alone {
		return "", false
	}
	changes := slices.DeleteFunc([]string{
		l.say(lost, "was lost", "were lost"), l.say(done, "has finished", "have finished"),
		l.say(left, "has left", "have left"), l.say(joined, "joined", "joined"), l.say(back, "was left out and is back", "were left out and are back"),
	}, func(s string) bool { return s == "" })
	line := fmt.Sprintf("view %d: %s", epoch, console.Count(len(peers), "peer"))
	if len(changes) > 0 {
		line += " (" + strings.Join(changes, "; ") + ")"
	}
	return line, true
}

// own reports whether a peer is the only worker of this launcher.
func (l *viewLog) own(id string) bool {
	_, mine := l.index[id]
	return mine && l.single
}

// returned reports whether the worker with this ID is among the peers, perhaps under another ID.
func (l *viewLog) returned(id string, peers []string) bool {
	w, mine := l.index[id]
	return mine && slices.ContainsFunc(peers, func(is string) bool { v, ok := l.index[is]; return ok && v == w })
}

// names returns the display names of peers.
func (l *viewLog) names(ids []string) []string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = id
		if w, ok := l.index[id]; ok {
			names[i] = ownName(id, w)
		}
	}
	return names
}

func (l *viewLog) say(ids []string, one, many string) string {
	names := l.names(ids)
	switch len(ids) {
	case 0:
		return ""
	case 1:
		return names[0] + " " + one
	}
	return console.Few(names) + " " + many
}

// ownName returns the display name of a worker of this launcher.
func ownName(id string, worker int) string {
	name := runs.ShortName(id)
	if strings.Trim(strings.TrimPrefix(name, "p"), "0123456789") == "" {
		return fmt.Sprintf("p%d", worker)
	}
	return name
}
