package consensus

// Many newcomers at once. They all ask one member, usually the founder, which must verify a signature for
// each request and dial each newcomer. At fixed intervals that work grows with their number, while on a shared
// host the member's part of the processors shrinks. Once it falls behind, the newcomers repeat their
// requests and probe it, and it never catches up.
//
// So all intervals of admission are stretched by a factor, the slowdown, that grows with the crowd. A member
// tells the size of its crowd in each acknowledgement. Until the first one arrives, a newcomer goes by the
// number of peers that it was started with.

const (
	usualCrowd   = 16 // up to so many newcomers ask at the usual intervals
	mostSlowdown = 16
)

// slowdownFor returns the factor for the intervals of a crowd of so many newcomers.
func slowdownFor(crowd int) int {
	return min(max(crowd/usualCrowd, 1), mostSlowdown)
}

// countCrowd updates the size of the crowd. It does not shrink while newcomers wait, because some of them
// may have been told to ask rarely.
func (c *joinQueue) countCrowd() {
	c.crowd = max(c.crowd, len(c.newcomers), c.party)
	if c.awaitsStart() {
		c.crowd = max(c.crowd, c.start.Expect)
	}
}

// waitingCrowd returns the size of the crowd, or 0 if no newcomer waits.
func (c *joinQueue) waitingCrowd() int {
	if len(c.newcomers) == 0 {
		return 0
	}
	return c.crowd
}

// slowdown returns the factor for this newcomer's intervals.
func (n *joining) slowdown() int {
	if n.notedAt > 0 {
		return slowdownFor(n.crowd)
	}
	return slowdownFor(max(n.party, n.start.Expect))
}

// Slowdown returns the factor by which the caller should stretch its own intervals and timeouts of admission:
// for a member, those of dialing newcomers; for a newcomer, those of looking for members.
func (a *Agreement) Slowdown() int {
	if a.view.Epoch == 0 {
		return a.joining.slowdown()
	}
	return slowdownFor(a.joins.waitingCrowd())
}
