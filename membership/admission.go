package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"go.uber.org/zap"
)

const (
	// checkTime is how long the answer of a newcomer holds; it asks more often.
	checkTime = 3 * time.Second
	// checkPatience bounds the question, two round trips.
	checkPatience = 1500 * time.Millisecond
	// tellAgain is how long nothing more is said about those that do not answer.
	tellAgain = 10 * time.Second
	// maxChecks is how many newcomers are asked at a time.
	maxChecks = 64
)

// A joinCheck asks back at the address of whoever wants in, before the agreement hears
// of it. What comes in a packet is authentic, but may be old: somebody who has recorded
// it can send it again when its sender is long dead, and the members would take in
// nobody. A handshake cannot be recorded.
type joinCheck struct {
	// passed says when a newcomer has answered last, by ID. It ends with the view: the
	// newcomer may have been let in by the next one, and died.
	passed map[string]time.Time
	asked  int       // how many are being asked
	told   time.Time // when the last line was written about one that does not answer
}

// admit takes up a request to join.
func (l *loop) admit(m consensus.Message) {
	check := &l.joinCheck
	if l.agreement.Status().View.Epoch == 0 || l.agreement.Has(m.From) || time.Since(check.passed[m.From]) < checkTime {
		l.agreement.Step(m)
		return
	}
	about := "join " + m.From
	if l.asking.busy[about] || check.asked == maxChecks {
		return // it asks again
	}
	check.asked++
	l.asking.ask(about, func(ctx context.Context) func() {
		lives := l.relay.Answers(ctx, m.From, m.Newcomers[0].Addr, checkPatience)
		return func() {
			check.asked--
			maps.DeleteFunc(check.passed, func(_ string, at time.Time) bool { return time.Since(at) >= checkTime })
			switch {
			case lives:
				check.passed[m.From] = time.Now()
				l.agreement.Step(m)
			case time.Since(check.told) > tellAgain:
				check.told = time.Now()
				l.log.Warn("somebody wants to be let in whom this peer does not reach: is the port there open, and not hidden by a router?",
					zap.String("peer", m.From), zap.String("addr", m.Newcomers[0].Addr))
			}
		}
	})
}

const (
	lookAgain    = 500 * time.Millisecond // from one look at the others to the next
	goneAfter    = 3                      // looks that find nobody until there is nobody
	askFew       = 4                      // whom the first look asks
	recheckAfter = 2 * time.Second        // without a word: perhaps nobody reaches this peer
)

// An entry is what a newcomer does until it is in a view: it looks whether
// somebody is left who could let it in, and gives up when there is nobody, or
// after Config.JoinTimeout.
type entry struct {
	began     time.Time
	looked    time.Time
	misses    int
	rechecked time.Time // when we asked last whether we are reached
	why       string    // we are not
	full      bool      // it has been said that there is no room

	listed []string // see joinAddrs
	readAt time.Time
}

// wait is called at each tick.
func (l *loop) wait() {
	s, e := l.agreement.Status(), &l.entry
	if s.View.Epoch > 0 {
		return
	}
	if s.FullAt > 0 && !e.full {
		e.full = true
		l.log.Warn("the group has as many peers as it may have: this one waits until one of them leaves",
			zap.Int("peers", s.FullAt), zap.Duration("at most", l.cfg.JoinTimeout))
	}
	contacts := l.contacts()
	l.gossip.port.grouped.Store(s.Heard || s.Unbegun) // others find the group through this peer, too
	if s.Heard && s.FullAt == 0 || s.Unbegun {
		e.began = time.Now() // those who know of this peer let it in as soon as they can
	}
	if time.Since(e.began) > l.cfg.JoinTimeout {
		why := ""
		if e.why != "" {
			why = ": " + e.why
		}
		if s.FullAt > 0 {
			why = fmt.Sprintf(": the group has the %d peers that it may have, and lets another in when one of them leaves", s.FullAt)
		}
		l.publish(consensus.View{}, fmt.Errorf("membership: %s was not let in within %v by %v%s", l.cfg.ID, l.cfg.JoinTimeout, contacts, why))
		return
	}
	if !s.Heard && time.Since(e.began) > recheckAfter && time.Since(e.rechecked) > recheckAfter {
		e.rechecked = time.Now()
		few := contacts[:min(askFew, len(contacts))]
		l.asking.ask("reach", func(ctx context.Context) func() {
			why := l.relay.Recheck(ctx, few)
			return func() { e.why = cmp.Or(why, e.why) }
		})
	}
	if s.Heard || l.asking.busy["group"] || time.Since(e.looked) < lookAgain {
		return
	}
	e.looked = time.Now()
	if e.misses == 0 {
		contacts = contacts[:min(askFew, len(contacts))] // one of them is enough
	}
	l.asking.ask("group", func(ctx context.Context) func() {
		somebody := l.gossip.anybody(ctx, contacts)
		return func() { l.found(somebody) }
	})
}

// joinAddrs returns the addresses at which to ask. The file is read again after a while.
func (e *entry) joinAddrs(cfg Config) []string {
	if time.Since(e.readAt) > lookAgain {
		e.listed, e.readAt = cfg.joinAddrs(), time.Now()
	}
	return slices.Clone(e.listed)
}

// found takes up whether somebody was there.
func (l *loop) found(somebody bool) {
	if somebody || l.agreement.Status().Unbegun {
		l.entry.misses = 0
		return
	}
	if l.entry.misses++; l.entry.misses >= goneAfter && l.agreement.Status().View.Epoch == 0 {
		l.publish(consensus.View{}, fmt.Errorf("membership: nobody is left who could let %s in: the group at %s has ended", l.cfg.ID, strings.Join(l.contacts(), ", ")))
	}
}

// anybody reports whether one of these addresses may belong to a member of the
// group: to one that does not answer, too, but not to another newcomer.
func (g *gossip) anybody(ctx context.Context, addrs []string) bool {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	maybe := make([]bool, len(addrs))
	var asked sync.WaitGroup
	for i, addr := range addrs {
		asked.Go(func() {
			_, err := g.locate(ctx, addr)
			maybe[i] = !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, relay.ErrNoRoute) && !errors.Is(err, errAlone) && !errors.As(err, new(*hello.MismatchError))
		})
	}
	asked.Wait()
	return slices.Contains(maybe, true)
}
