package rtc

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"
)

// What a link does when the consent of its stream expires. ICE's own timeout does not serve: pion takes
// any packet from the other end's address as a sign of life, authentic or not.
//
//	        no ack for consentTime        the Signaler reaches the peer
//	granted ──────────────────────▶ muted ─────────────────────────────▶ the link fails
//	   ▲                              │ it does not
//	   └───────────── dormant ◀───────┘
//	 a probe is acknowledged
//
// RFC 7675 wants a new connection after consent has expired. That takes a Signaler, and two homes whose
// relay is gone have none but this very link. So a link that cannot be replaced departs from the RFC: it
// sends no data, but keeps ICE's checks, and answers an authentic check of the other end with a probe.

// consentTime is how long a link sends without an answer.
const consentTime = 30 * time.Second

var errConsent = errors.New("no answer for too long: consent to send has expired")

type consentState uint8

const (
	granted consentState = iota
	muted                // no packet of the stream passes, so the Signaler cannot succeed through this link
	dormant
)

// updateConsent follows the stream's consent. The caller holds l.mu.
func (l *link) updateConsent(now time.Duration) {
	switch {
	case l.consent == muted: // only onExpiry ends this state
	case !l.stream.Expired(now):
		l.consent = granted
	case l.consent == granted:
		l.consent = muted
		notify(l.expired)
	}
}

// probeIf has the stream send a probe if the link is in the given state.
func (l *link) probeIf(state consentState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateConsent(time.Since(l.begun))
	if l.consent == state {
		l.stream.Probe()
		l.changed()
	}
}

// onExpiry ends a muted link at both ends, or makes it dormant. ctx is the peer's lifetime.
func (t *Transport) onExpiry(ctx context.Context, l *link, s session) {
	ctx, cancel := context.WithTimeout(ctx, noteTimeout)
	defer cancel()

	end := message{Kind: kindEnd, Session: s.id, edge: s.edge, Reason: errConsent.Error()}
	err := t.cfg.Signal.Send(ctx, l.edge.Peer, end.encode())
	if err == nil {
		l.fail(errConsent)
		return
	}

	t.cfg.Logger.Debug("link dormant", zap.Stringer("edge", s.edge), zap.Error(err))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.consent = dormant
	l.changed()
}

// hasConsent reports whether the link may send a last packet when it ends.
func (l *link) hasConsent() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.stream.Expired(time.Since(l.begun))
}
