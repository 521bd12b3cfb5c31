package backup

import (
	"errors"
	"testing"
)

// repairTo calls Repair as a process that has neither saved nor received the files.
func (h *host) repairTo(others ...*host) error {
	var targets []Target
	for _, other := range others {
		targets = append(targets, other.target)
	}
	return h.Record.evidence.Open().Repair(h.Context(), targets)
}

func TestRepairKeepsTwoCopies(t *testing.T) {
	a, b, c, d := newHost(t, false), newHost(t, false), newHost(t, false), newHost(t, false)
	a.save("1", "out/best")
	a.sendTo(b)

	// While both hosts are there, no third gets a copy.
	a.check(a.repairTo(c, d, b))
	b.check(b.repairTo(c, d, a))
	a.holds()
	c.holds()

	// The hosts b, a and c leave in turn.
	a.check(a.repairTo(c, d))
	c.holds("out/best=1")
	d.holds()
	c.check(c.repairTo(d))
	d.holds("out/best=1")
	if err := d.repairTo(); !errors.Is(err, ErrNoHost) {
		t.Errorf("the last host reports %v", err)
	}
}

func TestRepairKeepsTheLaterSave(t *testing.T) {
	a, b, c := newHost(t, false), newHost(t, false), newHost(t, false)
	a.save("1", "best")
	a.sendTo(b)
	b.save("2", "best")
	b.sendTo(c)

	a.check(a.repairTo(c))
	a.sendTo(c)
	c.holds("best=2")
	c.check(c.repairTo(a))
	a.holds("best=2")
}
