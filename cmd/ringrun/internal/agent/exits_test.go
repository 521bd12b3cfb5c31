package agent

import (
	"testing"
	"time"
)

// Exits are passed on by a goroutine for each worker, so both may ask before either is observed.
func TestOneOfTwoExitsIsTheLast(t *testing.T) {
	p := newProgress()
	p.observe(Event{Kind: EvStarted, Worker: 0}, time.Now())
	p.observe(Event{Kind: EvStarted, Worker: 1}, time.Now())

	if first, second := p.isLast(Event{Worker: 0}), p.isLast(Event{Worker: 1}); first || !second {
		t.Errorf("isLast says %t and %t, want false and true", first, second)
	}
}
