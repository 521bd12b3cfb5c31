package simulation

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// With the ballast heavy a step sends more than a connection carries under memnet.ResetLong. With light a few steps fit.
const (
	heavy = 40_000
	light = 1_000
)

const keepsBreaking = `the link between p\S+ \(\S+\) and p\S+ \(\S+\) keeps breaking before a step is done`

func longJob(ballast int, slots ...int) job {
	return job{program: shards, slots: slots, epochs: 1000, ballast: ballast}
}

// leftOutHosts returns the hosts whose workers have had to join again.
func (w *world) leftOutHosts() (hosts []int) {
	for _, k := range w.all(func(k *worker) bool { return k.id != k.name+"-0000" }) {
		hosts = append(hosts, k.host)
	}
	return slices.Compact(hosts)
}

// blamesOnly checks that each link that the story names has a fault in one direction at least.
func (w *world) blamesOnly(ways []way) {
	w.t.Helper()
	links := regexp.MustCompile(`link (?:opens )?between \S+ \((\S+)\) and \S+ \((\S+)\)`)
	for _, match := range links.FindAllStringSubmatch(w.told(), -1) {
		isNamed := func(broken way) bool {
			return slices.Contains(match[1:], address(broken.from)) && slices.Contains(match[1:], address(broken.to))
		}
		if !slices.ContainsFunc(ways, isNamed) {
			w.t.Fatalf("a healthy link is blamed: %s", match[0])
		}
	}
}

// TestRandomResets lets random links of random jobs keep breaking, while workers die and come.
//
// Promise: broken links.
func TestRandomResets(t *testing.T) {
	usual := 2
	if ringtest.InTier(ringtest.Merge) {
		usual = 20
	}

	seeds.Each(t, usual, func(t *testing.T, seed uint64) {
		memnet.Run(t, func(t *testing.T, net *memnet.Net) {
			random := rand.New(rand.NewPCG(seed, 99))
			net.Latency = oneOf(random, 100*time.Microsecond, time.Millisecond, 10*time.Millisecond)
			j := randomJob(random)
			j.program = shards
			j.ballast = oneOf(random, light, heavy, heavy)
			w := newWorld(t, net, random, j)

			w.found()
			time.Sleep(w.upTo(5 * time.Second))
			o := outage{oneOf(random, memnet.ResetLong, memnet.ResetLong, memnet.ResetBursts), w.randomWays()}
			heal := w.begin(o)
			for range random.IntN(3) {
				time.Sleep(w.upTo(2 * time.Second))
				oneOf(random, w.addOne, w.drainOne, w.stallOne)()
			}
			w.watch(2*longestStandstill, true)

			heal()
			w.finish()
			w.blamesOnly(o.ways)
		})
	})
}

// The host whose links keep breaking is left out, and its attempts to return cost no step. It returns when they hold.
//
// Promise: broken links.
func TestBreakingLinksAreLeftOut(t *testing.T) {
	all := []int{0, 1, 2, 3}
	for name, tt := range map[string]struct {
		slots  []int
		outage outage
		cause  string
	}{
		"one link":      {[]int{1, 1, 1, 1}, outage{memnet.ResetLong, []way{{1, 2}}}, "connection reset by peer"},
		"to a host":     {[]int{1, 1, 1, 1}, outage{memnet.ResetLong, between(all, []int{2})}, "connection reset by peer"},
		"from a host":   {[]int{1, 1, 1, 1}, outage{memnet.ResetLong, between([]int{2}, all)}, "connection reset by peer"},
		"several slots": {[]int{2, 2, 2, 2}, outage{memnet.ResetLong, bothWays([]int{2}, all)}, "connection reset by peer"},
		"three hosts":   {[]int{1, 1, 1}, outage{memnet.ResetLong, bothWays([]int{2}, all[:3])}, "connection reset by peer"},
		"stalls":        {[]int{1, 1, 1, 1}, outage{memnet.StallLong, bothWays([]int{2}, all)}, `nothing arrives after the first \d+ kB`},
	} {
		t.Run(name, func(t *testing.T) {
			playJob(t, longJob(heavy, tt.slots...), func(w *world) {
				w.found()
				w.awaitSteps(longestStandstill)
				heal := w.begin(tt.outage)
				w.awaitSteps(2 * longestStandstill)
				w.says("warns: the group went on without this peer, because " + keepsBreaking + ` \(` + tt.cause)

				time.Sleep(10 * time.Second)
				broken := regexp.MustCompile(` broken: view`)
				before := len(broken.FindAllString(w.told(), -1))
				w.watch(time.Minute, true)
				if more := len(broken.FindAllString(w.told(), -1)) - before; more > 0 {
					w.t.Errorf("attempts to return have broken %d rings", more)
				}
				if hosts := w.leftOutHosts(); !slices.Equal(hosts, []int{2}) {
					w.t.Errorf("the hosts %v were left out, want only 2", hosts)
				}
				w.blamesOnly(tt.outage.ways)

				heal()
				w.await("not all workers return", 45*time.Second, w.isSettled)
				w.awaitSteps(longestStandstill)
				w.checkAudit()
			})
		})
	}
}

// A link that passes the load test, and still breaks each ring, is barred for a while.
func TestLinkThatOnlyStepsBreak(t *testing.T) {
	playJob(t, longJob(heavy, 1, 1, 1, 1), func(w *world) {
		w.found()
		w.awaitSteps(longestStandstill)
		heal := w.begin(outage{memnet.ResetBursts, []way{{1, 2}}})
		w.watch(2*time.Minute, true)
		w.says(keepsBreaking)
		w.blamesOnly([]way{{1, 2}})

		heal()
		w.await("not all workers return", 3*time.Minute, w.isSettled)
		w.awaitSteps(longestStandstill)
	})
}

// Steps pass between the resets, even before the first one, although measuring a new ring would send too much.
func TestOccasionalResetIsExplainedOnce(t *testing.T) {
	for _, isEarly := range []bool{false, true} {
		t.Run(fmt.Sprint("early=", isEarly), func(t *testing.T) {
			playJob(t, longJob(light, 1, 1, 1, 1), func(w *world) {
				ways := bothWays([]int{2}, w.hosts())
				if isEarly {
					w.begin(outage{memnet.ResetLong, ways})
				}
				w.found()
				w.begin(outage{memnet.ResetLong, ways})
				w.watch(2*time.Minute, true)

				// Both ends report a link.
				reports := regexp.MustCompile(`no link: view .* the link between .* broke: connection reset by peer`).FindAllString(w.told(), -1)
				if len(reports) != 2 || w.newest < 8 {
					w.t.Errorf("%d views have the reports %q", w.newest, reports)
				}
				if hosts := w.leftOutHosts(); len(hosts) > 0 {
					w.t.Errorf("the hosts %v were left out", hosts)
				}
				w.blamesOnly(ways)
			})
		})
	}
}

func TestLinksBreakBeforeTheFirstStep(t *testing.T) {
	playJob(t, longJob(heavy, 1, 1, 1, 1), func(w *world) {
		w.begin(outage{memnet.ResetLong, bothWays([]int{2}, w.hosts())})
		w.found()
		w.watch(time.Minute, true)

		w.says(keepsBreaking)
		if hosts := w.leftOutHosts(); !slices.Equal(hosts, []int{2}) {
			w.t.Errorf("the hosts %v were left out, want only 2", hosts)
		}
	})
}

// A newcomer that cannot receive the state displaces nobody.
func TestStateBreaksTheLinks(t *testing.T) {
	for _, bytes := range []int{1 << 19, 5 << 20} { // round the ring, and over direct links
		t.Run(fmt.Sprint(bytes), func(t *testing.T) {
			j := longJob(0, 1, 1, 1, 0)
			j.stateBallast = bytes
			playJob(t, j, func(w *world) {
				w.found()
				w.begin(outage{memnet.ResetLong, between(w.hosts(), []int{3})})
				w.addOn(3)
				w.watch(30*time.Second, true)

				w.says("p03 warns: the group went on without this peer, because " + keepsBreaking)
				if hosts := w.leftOutHosts(); !slices.Equal(hosts, []int{3}) {
					w.t.Errorf("the hosts %v were left out, want only 3", hosts)
				}
			})
		})
	}
}

// Two hosts have no way round their link. The error of -min-n names it.
func TestTooFewPeersNameTheLink(t *testing.T) {
	playJob(t, longJob(heavy, 1, 1), func(w *world) {
		w.configure = func(cfg *elastic.Config) {
			cfg.MinSize = 2
			cfg.MinWait = 20 * time.Second
		}
		w.found()
		w.begin(outage{memnet.ResetLong, []way{{0, 1}}})

		w.await("the workers do not stop", time.Minute, w.hasEnded)
		w.says("p00 exits; .* -min-n requires at least 2 .*; " + keepsBreaking)
	})
}
