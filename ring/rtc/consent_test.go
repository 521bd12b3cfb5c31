package rtc

import (
	"errors"
	"testing"

	"github.com/pion/webrtc/v3"
	"github.com/ringrun/ringrun/ring"
)

// expire ages the consent of a link by its whole lifetime.
func expire(r ring.Link) {
	l := r.(*link)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.begun = l.begun.Add(-consentTime)
	notify(l.wake)
}

func isDormant(r ring.Link) bool {
	l := r.(*link)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.consent == dormant
}

// A link without consent ends at both ends, closes its connections unasked, and can be replaced.
func TestExpiryEndsLink(t *testing.T) {
	t.Parallel()
	var n network
	ta, tb := n.peers(t)
	a, b := pair(t, ta, tb, 1, 0)

	n.down.Store(true)
	expire(a)
	if _, err := a.Next(); !errors.Is(err, errConsent) {
		t.Errorf("Next: %v, want errConsent", err)
	}
	if _, err := b.Next(); !errors.Is(err, errAbandoned) {
		t.Errorf("Next at the other end: %v, want errAbandoned", err)
	}
	for _, l := range []ring.Link{a, b} {
		waitFor(t, "a closed connection", func() bool {
			return l.(*link).conn.pc.ConnectionState() == webrtc.PeerConnectionStateClosed
		})
	}

	n.down.Store(false)
	a, b = pair(t, ta, tb, 1, 0)
	send(t, a, 1, nil)
	recv(t, b)
}

// A link that cannot be replaced sends only ICE's checks, and delivers its frames when the path is back.
func TestDormantLinkResumes(t *testing.T) {
	t.Parallel()
	var n network
	ta, tb := n.peers(t)
	a, b := pair(t, ta, tb, 1, 0)

	ta.cfg.Signal.(post).wire.broken.Store(true)
	n.down.Store(true)
	expire(a)
	expire(b)
	waitFor(t, "dormant links", func() bool { return isDormant(a) && isDormant(b) })

	send(t, a, 1, make([]byte, longPacket))
	send(t, b, 2, make([]byte, longPacket))
	before := n.failed.Load()
	waitFor(t, "ICE's checks", func() bool { return n.failed.Load() >= before+2 })
	if sent := n.failedLong.Load(); sent > 0 {
		t.Errorf("%d packets of data were sent without consent", sent)
	}

	n.down.Store(false)
	recv(t, b)
	recv(t, a)
}
