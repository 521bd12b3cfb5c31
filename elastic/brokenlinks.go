package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/membership"
)

// This file is what the rendezvous does about links that do not open. The vote on the next view leaves out one end of
// each; see session.Opening. That peer joins again, through relays if the members find that it needs them. If its links
// still do not open, it is left out again, and tries less and less often. The others train on their present ring meanwhile.
//
// A link that opens, but keeps breaking before a step is done, counts as one that does not open; see session.History.

// The pause before a peer that was left out twice in a row asks to be admitted. It doubles each time.
const (
	firstReturnPause   = 5 * time.Second
	longestReturnPause = 30 * time.Second
)

// How long such a peer tries: by default, and with the policy "stop", which allows for one attempt.
const (
	defaultReturnLimit = 10 * time.Minute
	stopReturnLimit    = 15 * time.Second
)

// brokenLinks is what a peer remembers of them.
type brokenLinks struct {
	// why describes one link of the last ring that did not open. It is "" if no link was to blame.
	why string
	// reported has the text for each host to which a broken link was reported, and no ring has opened since.
	reported map[string]string
	// deadline is when this peer stops trying to return. It is zero while this peer is in the group.
	deadline time.Time
	// returnPause is the pause after the next exclusion.
	returnPause time.Duration
}

// forget is called when a ring of these hosts has opened.
func (b *brokenLinks) forget(hosts []string) {
	b.why, b.deadline, b.returnPause = "", time.Time{}, 0
	for _, host := range hosts {
		delete(b.reported, host)
	}
}

// example describes one of the reported links, or returns "".
func (b *brokenLinks) example() string {
	if len(b.reported) == 0 {
		return ""
	}
	return slices.Min(slices.Collect(maps.Values(b.reported)))
}

// holdsState returns a function that reports whether this peer could give the others of a generation the state.
func (r *rendezvous) holdsState(gen *generation) func() bool {
	id := gen.view.Peers[gen.rank].ID
	return func() bool {
		shared := r.views.common.Load()
		return r.isBare() || gen.founding || gen.view.Group == id || shared != nil && shared.ID == id
	}
}

// reportBrokenLinks names the links that have kept a ring from opening, once for each other host.
func (r *rendezvous) reportBrokenLinks(gen *generation) {
	b := &r.broken
	if b.reported == nil {
		b.reported = map[string]string{}
	}

	b.why = ""
	for _, link := range gen.opening.Broken() {
		b.why = link.Text
		if b.reported[link.Host] == "" {
			b.reported[link.Host] = link.Text
			r.reportLink(gen, link)
		}
	}
}

func (r *rendezvous) reportLink(gen *generation, link session.BrokenLink) {
	r.monitor.Warn(link.Text)
	r.monitor.Emit(event.Event{Kind: event.NoLink, Epoch: gen.view.Epoch, Peers: []string{link.Peer}, Error: link.Text, For: link.Hosts})
}

// A lastRing is the newest generation whose links have all opened, and how far this peer had come by then.
type lastRing struct {
	gen    *generation
	steps  uint64
	pieces uint64
}

// reviewLastRing tells the peers of a new ring what has become of the one before, and reports a link that has broken it.
func (r *rendezvous) reviewLastRing(ctx context.Context, gen *generation) (session.Review, error) {
	// A script may go back to an earlier step after a break, and repeating steps is no advance.
	last := r.last
	r.last = lastRing{gen: gen, steps: max(last.steps, r.monitor.Committed()), pieces: r.receivedPieces()}

	var outcome session.Outcome
	if last.gen != nil {
		outcome = session.Outcome{
			Opening:     last.gen.opening,
			Err:         last.gen.comm.Err(),
			Sent:        last.gen.traffic().Sent,
			HasAdvanced: last.gen.used.Load() && (r.last.steps > last.steps || r.last.pieces > last.pieces),
		}
	}

	review, err := r.history.Review(ctx, gen.comm, gen.opening, outcome)
	if review.Reset != nil && !r.runEnded() {
		r.reportLink(gen, *review.Reset)
	}
	return review, err
}

// reportExclusion logs why this peer joins again under a new ID, and returns how long it should wait for that. It fails
// if this peer has tried for long enough.
func (r *rendezvous) reportExclusion(was, is string) (pause time.Duration, err error) {
	b := &r.broken
	names := []zap.Field{zap.String("was", was), zap.String("is", is)}
	if b.why == "" {
		r.cfg.Logger.Warn("the group went on without this peer; joining again", names...)
		return 0, nil
	}
	if err := r.giveUp(errors.New(b.why)); err != nil {
		return 0, err
	}

	if b.deadline.IsZero() {
		b.deadline = time.Now().Add(r.returnLimit())
		r.cfg.Logger.Warn(fmt.Sprintf("the group went on without this peer, because %s. It tries to return for %v", b.why, r.returnLimit()), names...)
	}
	pause = b.returnPause
	b.returnPause = min(max(2*pause, firstReturnPause), longestReturnPause)
	if time.Until(b.deadline) <= pause {
		return 0, r.cannotReturn()
	}
	return pause, nil
}

func (r *rendezvous) returnLimit() time.Duration {
	if r.cfg.Membership.OnPartition == "stop" {
		return stopReturnLimit
	}
	return cmp.Or(r.cfg.Membership.StartTimeout, defaultReturnLimit)
}

func (r *rendezvous) cannotReturn() error {
	return fmt.Errorf("%w, and could not return within %v: %s", membership.ErrPartitioned, r.returnLimit(), r.broken.why)
}
