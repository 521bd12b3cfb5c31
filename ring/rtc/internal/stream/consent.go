package stream

import "time"

// Consent to send, as in RFC 7675: the other end must keep showing that it wants the packets. Its
// acks serve in place of STUN's responses, so the owner must authenticate them. Consent counts from when
// the acknowledged packet was sent, since an ack may have waited in the socket of a stopped process.
// An idle stream asks for an ack by a probe.

// consent records until when a sender may send. The zero value never expires.
type consent struct {
	lifetime time.Duration
	granted  time.Duration // when the latest packet that was acknowledged was sent
	expired  bool
}

// checksPerLifetime is how often an idle stream renews its consent.
const checksPerLifetime = 6

// RequireConsent makes the stream's consent expire when no packet of the last lifetime has been
// acknowledged. It has consent from now on.
func (s *Stream) RequireConsent(now, lifetime time.Duration) {
	s.out.consent = consent{lifetime: lifetime, granted: now}
}

// Expired reports that the stream has no consent. It then sends none of its bytes, and nothing unasked:
// only acks, and one empty probe for each Probe or packet of the other end that wants an ack. The ack
// of such a probe restores consent.
func (s *Stream) Expired(now time.Duration) bool { return now >= s.out.consent.expiry() }

func (c *consent) expiry() time.Duration {
	if c.lifetime == 0 {
		return Never
	}
	return c.granted + c.lifetime
}

// nextCheck returns when an idle stream sends a probe.
func (c *consent) nextCheck() time.Duration {
	if c.lifetime == 0 {
		return Never
	}
	return c.granted + c.lifetime/checksPerLifetime
}

func (c *consent) update(now time.Duration) { c.expired = now >= c.expiry() }

// onAck takes the time at which an acknowledged packet was sent.
func (c *consent) onAck(now, sent time.Duration) {
	c.granted = max(c.granted, sent)
	c.update(now)
}
