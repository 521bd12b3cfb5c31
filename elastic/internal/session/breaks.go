package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/ring"
)

// Links that open, and then break. A single peer cannot tell which link that was: when a ring ends, its neighbours may see
// their own links fail. So each ring between hosts begins with a review, in which the peers exchange how the ring before it
// has ended. All draw the same conclusion:
//
//	a peer is gone, or has closed that ring    no link is to blame
//	the run has advanced in that ring          the reset is explained, once
//	breaksBeforeTest rings in a row have not   the links get a load test (loadtest.go)
//	breaksBeforeBar rings in a row have not    the links that broke first are barred for a while
//
// A link that fails the test, or is barred, counts as one that does not open. It is tested again in each ring that has
// both of its hosts, so a peer that tries to return does not interrupt the training.

const (
	breaksBeforeTest = 3
	breaksBeforeBar  = 2 * breaksBeforeTest

	// firstBar is how long the first bar of a run lasts. The time doubles with each further one.
	firstBar = time.Minute
)

// A History is what a peer remembers of the rings that broke. It outlives sessions. The zero value is ready for use.
type History struct {
	// breaks counts the rings that a link has broken since the run last advanced.
	breaks int
	// culprits has the cause for each pair of hosts whose link has broken one of these rings.
	culprits map[string]string
	// dueBytes is the size of a load test for all links, from when that is due until one has run to its end.
	dueBytes uint64

	// suspects has the pairs of hosts whose links must pass a load test.
	suspects map[string]suspect
	// barTime is how long the last bar has lasted.
	barTime time.Duration
	// explained has the hosts that were named for an occasional break.
	explained map[string]bool
}

// A suspect is the link between two hosts, after it has counted as broken.
type suspect struct {
	// Bytes is the size of its load test.
	Bytes uint64 `json:"bytes"`
	// Bar is why the link is not used even if it would pass, or "".
	Bar    string `json:"bar,omitempty"`
	barEnd time.Time
}

// An Outcome is what has become of this peer's last ring.
type Outcome struct {
	// Opening is nil if there was no ring.
	Opening *Opening
	// Err is nil if the ring still works.
	Err error
	// Sent is the number of bytes that this peer has sent on all its links.
	Sent uint64
	// HasAdvanced is set if this peer has made a step since that ring opened, or has received a part of the state.
	HasAdvanced bool
}

// An account is a peer's contribution to a review.
type account struct {
	// View is that of the ring that has ended, or 0 if none has.
	View uint64 `json:"view,omitempty"`
	// IsExcused is set if that ring has lost a peer, or was ended for another reason than a link.
	IsExcused bool `json:"excused,omitempty"`
	// IsSilence is set if it has ended because heartbeats were missing.
	IsSilence bool `json:"silence,omitempty"`
	// Origin is the peer that has told this one of the end.
	Origin string `json:"origin,omitempty"`
	// Failure is set if this peer has seen a link fail instead.
	Failure failure `json:"failure,omitzero"`

	Sent        uint64             `json:"sent,omitempty"`
	HasAdvanced bool               `json:"advanced,omitempty"`
	Breaks      int                `json:"breaks,omitempty"`
	DueBytes    uint64             `json:"due,omitempty"`
	Suspects    map[string]suspect `json:"suspects,omitempty"`
}

// A failure is the error of a link, as one of its ends has seen it.
type failure struct {
	Peer    string `json:"peer"` // the other end
	Cause   string `json:"cause"`
	IsReset bool   `json:"reset,omitempty"`
}

// A Review is the conclusion from the accounts of all peers.
type Review struct {
	// Reset is set at both ends of a link that has broken the last ring, if the user has yet to hear of it.
	Reset *BrokenLink
	// IsStuck is set if a link has broken the last ring before the run could advance.
	IsStuck bool

	// bytes is the size of a load test for all links, or 0 if only the suspects need one.
	bytes    uint64
	suspects map[string]suspect
	// before is the Opening of this peer's last ring, or nil.
	before *Opening
}

// Collectives are those of a ring that has just opened.
type Collectives interface {
	// Gather returns the bytes of all peers, in the order of their ranks.
	Gather(ctx context.Context, mine []byte) ([][]byte, error)
	// Barrier returns when all peers have called it.
	Barrier(ctx context.Context) error
}

// Review is the first collective of a ring. All peers must then call TestLinks with its result.
func (h *History) Review(ctx context.Context, c Collectives, o *Opening, last Outcome) (Review, error) {
	if last.HasAdvanced {
		h.forgetBreaks()
	}
	isElsewhere := func(id string) bool { return o.pair(o.self, id) != "" }
	if !slices.ContainsFunc(o.ids, isElsewhere) {
		return Review{}, nil
	}

	accounts, err := exchange(ctx, c, h.account(o, last))
	if err != nil {
		return Review{}, err
	}

	review := h.conclude(o, accounts)
	review.before = last.Opening
	return review, nil
}

func (h *History) forgetBreaks() {
	h.breaks = 0
	h.culprits = nil
	h.dueBytes = 0
}

// account returns this peer's account for the ring of o.
func (h *History) account(o *Opening, last Outcome) account {
	a := account{DueBytes: h.dueBytes, Suspects: map[string]suspect{}}
	for hosts, s := range h.suspects {
		if time.Now().After(s.barEnd) {
			s.Bar = ""
		}
		if o.hasPair(hosts) {
			a.Suspects[hosts] = s
		}
	}
	if last.Err == nil {
		return a
	}

	a.View = last.Opening.view
	a.Sent = last.Sent
	a.HasAdvanced = last.HasAdvanced
	a.Breaks = h.breaks

	abort, isAbort := errors.AsType[*ring.AbortError](last.Err)
	link, isLink := errors.AsType[linkError](last.Err)
	switch {
	case slices.ContainsFunc(last.Opening.ids, func(id string) bool { return !slices.Contains(o.ids, id) }):
		a.IsExcused = true
	case isLink:
		a.Failure = failureOf(link.FailedLinkTo(), link)
	case isAbort && abort.Code == 0:
		a.Origin = abort.Peer
		a.IsSilence = abort.About != ""
	default:
		a.IsExcused = true
	}
	return a
}

// A linkError ends the ring of a peer whose own link has failed.
type linkError interface {
	error
	FailedLinkTo() (peer string)
}

// failureOf describes the error of a link. It leaves out the ports and the lane, which differ each time.
func failureOf(peer string, err error) failure {
	f := failure{Peer: peer, Cause: err.Error()}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		f.Cause = errno.Error()
		f.IsReset = errno == syscall.ECONNRESET
	} else if errors.Is(err, io.ErrUnexpectedEOF) {
		f.Cause = "connection closed on the way"
	}
	return f
}

// conclude updates the history from the accounts of all ranks.
func (h *History) conclude(o *Opening, accounts []account) Review {
	review := Review{suspects: map[string]suspect{}}
	var view uint64
	for _, a := range accounts {
		view = max(view, a.View)
		h.dueBytes = max(h.dueBytes, a.DueBytes)
		for hosts, s := range a.Suspects {
			if review.suspects[hosts].Bar == "" {
				review.suspects[hosts] = s
			}
		}
	}

	// A peer that returns reports on an older ring.
	ended := map[string]account{}
	var all account
	for rank, a := range accounts {
		if a.View == view {
			ended[o.ids[rank]] = a
			all.IsExcused = all.IsExcused || a.IsExcused
			all.HasAdvanced = all.HasAdvanced || a.HasAdvanced
			all.Sent = max(all.Sent, a.Sent)
			all.Breaks = max(all.Breaks, a.Breaks)
		}
	}
	if all.HasAdvanced {
		h.forgetBreaks()
	}
	if view > 0 && !all.IsExcused {
		h.countBreak(o, ended, all, &review)
	}

	review.bytes = h.dueBytes
	return review
}

// countBreak handles a ring that a link has broken. ended has the accounts of its peers, and all their summary.
func (h *History) countBreak(o *Opening, ended map[string]account, all account, review *Review) {
	end, first, isKnown := o.firstFailure(ended)
	if isKnown {
		review.Reset = h.explain(o, end, first)
	}
	if all.HasAdvanced {
		return
	}

	review.IsStuck = true
	if h.culprits == nil {
		h.culprits = map[string]string{}
	}
	h.breaks = all.Breaks + 1
	if isKnown {
		h.culprits[o.pair(end, first.Peer)] = first.Cause
	}

	// Sent lacks the frames that were on their way.
	bytes := 2*all.Sent + uint64(o.Limits().FrameBytes)
	switch {
	case h.breaks >= breaksBeforeBar && isKnown:
		maps.Copy(review.suspects, h.barCulprits(bytes))
		h.dueBytes = 0 // the test may be what breaks the ring
	case h.breaks%breaksBeforeTest == 0:
		h.dueBytes = bytes
	}
}

// firstFailure returns a failure that cannot be the echo of another, and the peer that has seen it.
//
// That is certain if the other end knows no cause but this peer: its ring was intact when the link failed. Otherwise a reset
// counts, because a peer that ends its ring closes its links in order. After a silence nothing counts, since a peer that was
// suspended finds its links reset.
func (o *Opening) firstFailure(ended map[string]account) (end string, first failure, isKnown bool) {
	for _, a := range ended {
		if a.IsSilence {
			return "", failure{}, false
		}
	}

	best := 0
	for _, id := range o.ids {
		f := ended[id].Failure
		if o.pair(id, f.Peer) == "" {
			continue
		}

		weight := 0
		if other := ended[f.Peer]; other.Origin == id || other.Failure.Peer == id {
			weight += 2
		}
		if f.IsReset {
			weight++
		}
		if weight > best {
			best = weight
			end, first = id, f
		}
	}
	return end, first, best > 0
}

// explain returns the Reset of a review. A host is named only once, since all of its links may have the same fault.
func (h *History) explain(o *Opening, end string, f failure) *BrokenLink {
	from, to := o.peers[end], o.peers[f.Peer]
	if h.explained[from.Place] || h.explained[to.Place] {
		return nil
	}
	if h.explained == nil {
		h.explained = map[string]bool{}
	}
	h.explained[from.Place] = true
	h.explained[to.Place] = true

	link := &BrokenLink{Hosts: o.pair(end, f.Peer)}
	link.Text = fmt.Sprintf("the link between %s and %s broke: %s. The peers connect again, and lose no sample. If that happens often, %s",
		from.name(), to.name(), f.Cause, breakRemedy)
	switch o.self {
	case end:
		link.Peer = f.Peer
	case f.Peer:
		link.Peer = end
	default:
		return nil
	}
	return link
}

const breakRemedy = "look for a firewall, NAT or proxy that cuts off connections"

// barCulprits keeps the culprits out of the rings, although no load test has found them, and returns them.
func (h *History) barCulprits(bytes uint64) map[string]suspect {
	h.barTime = max(2*h.barTime, firstBar)
	end := time.Now().Add(h.barTime)

	barred := map[string]suspect{}
	for hosts, cause := range h.culprits {
		barred[hosts] = suspect{Bytes: bytes, Bar: cause, barEnd: end}
	}
	h.suspect(barred)
	return barred
}

// suspect remembers links that must pass a load test.
func (h *History) suspect(links map[string]suspect) {
	if h.suspects == nil {
		h.suspects = map[string]suspect{}
	}
	maps.Copy(h.suspects, links)
}

// exchange gathers a value from each rank. One that cannot be parsed, as from a guest, counts as the zero value.
func exchange[T any](ctx context.Context, c Collectives, mine T) ([]T, error) {
	blob, err := json.Marshal(mine)
	if err != nil {
		return nil, err
	}
	blobs, err := c.Gather(ctx, blob)
	if err != nil {
		return nil, err
	}

	all := make([]T, len(blobs))
	for rank, blob := range blobs {
		var value T
		if json.Unmarshal(blob, &value) == nil {
			all[rank] = value
		}
	}
	return all, nil
}
