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

// Admission of a newcomer, a peer that is in no view yet, as the node's loop sees it. A member
// verifies each join request before the agreement gets it (joinCheck). The newcomer waits, and
// gives up if it times out or the group has ended (newcomer).

// A joinCheck verifies that a newcomer is alive by dialing it. A join packet is authenticated, but
// could be replayed long after its sender has died; a handshake cannot be replayed.
type joinCheck struct {
	// passed holds when each newcomer last answered, by ID. It is cleared at each new view, which
	// may have admitted the newcomer; that may then die.
	passed map[string]time.Time
	asked  int       // number of checks in progress
	told   time.Time // time of the last warning about an unreachable newcomer
}

const (
	// checkTime is for how long a newcomer that has answered is not dialed again.
	checkTime = 3 * time.Second
	// checkTimeout bounds that dial, two round trips.
	checkTimeout = 1500 * time.Millisecond
	// warnInterval is the minimum time between two warnings about unreachable newcomers.
	warnInterval = 10 * time.Second
	// maxChecks is how many newcomers are asked at a time.
	maxChecks = 64
)

// inCrowd stretches an interval or a timeout of admission while many newcomers wait for one member.
func (l *loop) inCrowd(d time.Duration) time.Duration {
	return d * time.Duration(l.agreement.Slowdown())
}

// admit passes a join request to the agreement, after a successful check if one is due.
func (l *loop) admit(m consensus.Message) {
	check := &l.joinCheck
	validFor := l.inCrowd(checkTime)
	if l.agreement.Status().View.Epoch == 0 || l.agreement.Has(m.From) || time.Since(check.passed[m.From]) < validFor {
		l.agreement.Step(m)
		return
	}
	about := "join " + m.From
	if l.probes.busy[about] || check.asked == maxChecks {
		return // the newcomer will retry
	}
	check.asked++
	timeout := l.inCrowd(checkTimeout)
	l.probes.ask(about, func(ctx context.Context) func() {
		lives := l.relay.Answers(ctx, m.From, m.Newcomers[0].Addr, timeout)
		return func() {
			check.asked--
			maps.DeleteFunc(check.passed, func(_ string, at time.Time) bool { return time.Since(at) >= l.inCrowd(checkTime) })
			switch {
			case lives:
				check.passed[m.From] = time.Now()
				l.agreement.Step(m)
			case time.Since(check.told) > warnInterval:
				check.told = time.Now()
				l.log.Warn("cannot reach a peer that asks to join: check that its port is open and not behind a NAT",
					zap.String("peer", m.From), zap.String("addr", m.Newcomers[0].Addr))
			}
		}
	})
}

const (
	searchInterval = 500 * time.Millisecond // between two searches for a member
	goneAfter      = 3                      // failed searches in a row after which the group counts as ended
	askFew         = 4                      // number of contacts that the first search asks
	recheckAfter   = 2 * time.Second        // time without an answer after which this peer rechecks that it is reachable
	latestRecheck  = 10 * time.Second       // the same in a crowd, at most: it must come well before JoinTimeout
)

// newcomer is the state of this peer until it is in a view. It checks whether a member is left who
// could let it in, and gives up when there is none, or after Config.JoinTimeout.
type newcomer struct {
	began     time.Time // start of JoinTimeout
	looked    time.Time // time of the last search for a member
	misses    int       // failed searches in a row
	rechecked time.Time // time of the last reachability check
	why       string    // why members cannot reach this peer
	full      bool      // it has been logged that the group has no room

	listed []string // cache of joinAddrs
	readAt time.Time
}

// awaitAdmission runs the newcomer's timeout and checks. The loop calls it at each tick.
func (l *loop) awaitAdmission() {
	s, e := l.agreement.Status(), &l.newcomer
	if s.View.Epoch > 0 {
		return
	}
	if s.FullAt > 0 && !e.full {
		e.full = true
		l.log.Warn("the group has its maximum number of peers: this peer waits until one of them leaves",
			zap.Int("peers", s.FullAt), zap.Duration("at most", l.cfg.JoinTimeout))
	}
	contacts := l.contacts()
	l.gossip.port.grouped.Store(s.Heard || s.Unbegun) // others find the group through this peer, too
	if s.Heard && s.FullAt == 0 || s.Unbegun {
		e.began = time.Now() // a member knows this peer, and will admit it as soon as it can
	}
	if time.Since(e.began) > l.cfg.JoinTimeout {
		why := ""
		if e.why != "" {
			why = ": " + e.why
		}
		if s.FullAt > 0 {
			why = fmt.Sprintf(": the group has its maximum of %d peers, and admits another only when one of them leaves", s.FullAt)
		}
		l.publish(consensus.View{}, fmt.Errorf("membership: %s was not let in within %v by %v%s", l.cfg.ID, l.cfg.JoinTimeout, contacts, why))
		return
	}
	recheck := min(l.inCrowd(recheckAfter), latestRecheck)
	if !s.Heard && time.Since(e.began) > recheck && time.Since(e.rechecked) > recheck {
		e.rechecked = time.Now()
		few := contacts[:min(askFew, len(contacts))]
		l.probes.ask("reach", func(ctx context.Context) func() {
			why := l.relay.Recheck(ctx, few)
			return func() { e.why = cmp.Or(why, e.why) }
		})
	}
	if s.Heard || l.probes.busy["group"] || time.Since(e.looked) < l.inCrowd(searchInterval) {
		return
	}
	e.looked = time.Now()
	if e.misses == 0 {
		contacts = contacts[:min(askFew, len(contacts))] // one of them is enough
	}
	l.probes.ask("group", func(ctx context.Context) func() {
		somebody := l.gossip.anyMember(ctx, contacts)
		return func() { l.noteSearch(somebody) }
	})
}

// joinAddrs returns Config.joinAddrs, cached for searchInterval.
func (e *newcomer) joinAddrs(cfg Config) []string {
	if time.Since(e.readAt) > searchInterval {
		e.listed, e.readAt = cfg.joinAddrs(), time.Now()
	}
	return slices.Clone(e.listed)
}

// noteSearch records whether a search found a member, and fails the node after goneAfter misses.
func (l *loop) noteSearch(somebody bool) {
	if somebody || l.agreement.Status().Unbegun {
		l.newcomer.misses = 0
		return
	}
	if l.newcomer.misses++; l.newcomer.misses >= goneAfter && l.agreement.Status().View.Epoch == 0 {
		l.publish(consensus.View{}, fmt.Errorf("membership: nobody is left who could let %s in: the group at %s has ended", l.cfg.ID, strings.Join(l.contacts(), ", ")))
	}
}

// anyMember reports whether one of the addresses may belong to a member of the group. An address
// that does not answer counts; one that refuses, or belongs to another newcomer, does not.
func (g *gossip) anyMember(ctx context.Context, addrs []string) bool {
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
