package crowd

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

var most = flag.Int("peers", 128, "how many peers there are at most")

var links = Links{Latency: time.Millisecond, Rate: 125e6}

// play returns the parts of all events by name.
func play(t *testing.T, seed uint64, peers int, played bool) map[string]Cost {
	t.Helper()
	links := links
	links.Seed = seed
	all := map[string]Cost{}
	err := links.Play(t.Context(), peers, played, func(r Row) {
		for _, p := range r.Parts {
			all[r.Event+": "+p.Name] = p.Cost
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// inVirtualTime runs a test that counts messages. In real time, a ring on a busy machine gives up sending its last frames.
func inVirtualTime(t *testing.T, test func(*testing.T, uint64)) {
	seeds.Each(t, 1, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) { test(t, seed) })
	})
}

// TestGrowth lets few peers and many start, do a step, lose one and let one in. What each
// has to say may grow with the logarithm of their number, and no faster.
func TestGrowth(t *testing.T) { inVirtualTime(t, testGrowth) }

func testGrowth(t *testing.T, seed uint64) {
	few := max(Least, *most/8)
	some, all := play(t, seed, few, true), play(t, seed, *most, true)
	for name, c := range all {
		before, now := some[name].Messages+some[name].Linking, c.Messages+c.Linking
		allowed := 1 + 1.2*before*math.Log2(float64(*most))/math.Log2(float64(few))
		says := fmt.Sprintf("%s: %.1f messages of each of %d peers, %.1f of each of %d", name, before, few, now, *most)
		if now > allowed {
			t.Errorf("%s: want at most %.1f", says, allowed)
		} else {
			t.Log(says)
		}
	}
}

// TestSchedule compares what follows from the schedules with what peers do.
func TestSchedule(t *testing.T) { inVirtualTime(t, testSchedule) }

func testSchedule(t *testing.T, seed uint64) {
	for _, n := range []int{Least, 4, 13, 64} {
		done, planned := play(t, seed, n, true), play(t, seed, n, false)
		for name, c := range done {
			p := planned[name]
			for _, x := range []struct {
				what      string
				got, want float64
			}{{"messages", p.Messages, c.Messages}, {"connections", p.Calls, c.Calls},
				{"messages of links", p.Linking, c.Linking}, {"bytes", p.Bytes, c.Bytes}, {"ms", p.MS, c.MS}} {
				if math.Abs(x.got-x.want) > 0.02*x.want {
					t.Errorf("%d peers, %s: %.2f %s by the schedule, %.2f in fact", n, name, x.got, x.what, x.want)
				}
			}
		}
	}
}

// TestInterrupted ends a crowd in the middle: nothing of it is left.
func TestInterrupted(t *testing.T) {
	ringtest.CheckLeaks(t)
	ctx, cancel := context.WithCancel(t.Context())
	rows := 0
	err := links.Play(ctx, 16, true, func(Row) {
		rows++
		cancel()
	})
	if !errors.Is(err, context.Canceled) || rows != 1 {
		t.Errorf("%d rows, %v; want one, and context.Canceled", rows, err)
	}
}
