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
)

// play runs a long job of Shards on hosts with so many workers.
func play(t *testing.T, slots []int, scene func(w *world)) {
	playJob(t, job{program: shards, slots: slots, epochs: 1000}, scene)
}

func playJob(t *testing.T, j job, scene func(w *world)) {
	ringtest.NeedTier(t, ringtest.Merge)
	t.Parallel()
	memnet.Run(t, func(t *testing.T, net *memnet.Net) {
		net.Latency = time.Millisecond
		scene(newWorld(t, net, rand.New(rand.NewPCG(1, 1)), j))
	})
}

// awaitSteps waits until the run has made further steps.
func (w *world) awaitSteps(limit time.Duration) {
	w.t.Helper()
	before, _ := w.progress()
	w.await("the run does not go on", limit, func() bool {
		steps, _ := w.progress()
		return steps > before+1
	})
}

// says checks that the story has a line.
func (w *world) says(pattern string) {
	w.t.Helper()
	if !regexp.MustCompile(pattern).MatchString(w.told()) {
		w.t.Errorf("nothing matches %q", pattern)
	}
}

// saysNot checks that the story has no such line.
func (w *world) saysNot(pattern string) {
	w.t.Helper()
	if found := regexp.MustCompile(pattern).FindString(w.told()); found != "" {
		w.t.Errorf("the story has %q", found)
	}
}

// ring returns the host of each rank.
func (w *world) ring() (hosts []int) {
	for _, id := range w.view() {
		for _, k := range w.all(func(k *worker) bool { return k.id == id }) {
			hosts = append(hosts, k.host)
		}
	}
	return hosts
}

// One end of a broken link is left out, and returns through a relay.
//
// Promise: broken links.
func TestBrokenLinkIsBypassed(t *testing.T) {
	for _, slots := range [][]int{{1, 1, 1, 1}, {1, 3, 1, 1}, {3, 3, 3, 3}} {
		t.Run(fmt.Sprint(slots), func(t *testing.T) {
			play(t, slots, func(w *world) {
				w.found()
				before := w.all(nil)
				w.begin(outage{memnet.DropAll, []way{{1, 2}}})

				w.awaitSteps(longestStandstill)
				w.await("not all workers return", time.Minute, w.isSettled)
				w.watch(longestStandstill, true)

				if ring := slices.Compact(w.ring()); !slices.Equal(ring, w.hosts()) {
					w.t.Errorf("the ring has the hosts %v", ring)
				}
				w.says(`no link opens between p\S+ \(10.0.0.[23]\) and p\S+ \(10.0.0.[23]\): .* allow TCP`)
				for _, k := range before {
					if wasLeftOut := k.id != k.name+"-0000"; wasLeftOut != (k.host == 2) {
						w.t.Errorf("%s on host %d was left out: %v", k.name, k.host, wasLeftOut)
					}
				}
			})
		})
	}
}

// Where there is no way round, the peer stays out, and does not hold up the others. It returns when the network heals.
//
// Promise: broken links.
func TestLeftOutPeerReturns(t *testing.T) {
	all := []int{0, 1, 2}
	for name, tt := range map[string]struct {
		outage outage
		cause  string
	}{
		"large packets": {outage{memnet.DropLarge, []way{{1, 2}}}, "large packets are lost"},
		"firewalls":     {outage{memnet.DropNew, bothWays([]int{2}, all)}, "allow TCP"},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, []int{1, 1, 1}, func(w *world) {
				w.found()
				heal := w.begin(tt.outage)
				w.addOn(0)

				w.watch(2*time.Minute, true)
				w.says("p02 warns: the group went on without this peer, because no link opens between .*" + tt.cause)
				if failed := w.all(func(k *worker) bool { return k.hasExited }); len(failed) > 0 {
					w.t.Errorf("%s has not waited", failed[0].name)
				}

				heal()
				w.await("not all workers return", 45*time.Second, w.isSettled)
				w.awaitSteps(longestStandstill)
			})
		})
	}
}

func TestLeftOutPeerGivesUp(t *testing.T) {
	limits := map[string]func(*elastic.Config){
		"stop":    func(cfg *elastic.Config) { cfg.Membership.OnPartition = "stop" },
		"timeout": func(cfg *elastic.Config) { cfg.Membership.StartTimeout = 20 * time.Second },
	}
	for name, limit := range limits {
		for _, fault := range []memnet.Fault{memnet.DropLarge, memnet.DropNew} {
			t.Run(fmt.Sprint(name, " ", fault), func(t *testing.T) {
				play(t, []int{1, 1}, func(w *world) {
					w.configure = limit
					w.found()
					w.awaitSteps(longestStandstill)
					w.begin(outage{fault, bothWays([]int{0}, []int{1})})
					w.addOn(0)

					w.watch(45*time.Second, true)
					w.says("p01 exits; .* could not return within .*: no link opens between")
				})
			})
		}
	}
}

func TestNewcomerNamesLostLargePackets(t *testing.T) {
	play(t, []int{1, 1, 0}, func(w *world) {
		w.found()
		for _, others := range [][]int{{1}, {0, 1}} {
			heal := w.begin(outage{memnet.DropLarge, bothWays([]int{2}, others)})
			newcomer := w.addOn(2)
			w.watch(time.Minute, true)
			w.says(newcomer.name + " exits; .* large packets are lost")
			heal()
		}
	})
}

// Promise: survivors continue.
func TestHostsWithoutUDP(t *testing.T) {
	for lost := range 4 {
		t.Run(fmt.Sprint("lost=", lost), func(t *testing.T) {
			play(t, []int{1, 1, 1, 1}, func(w *world) {
				w.begin(outage{memnet.DropDatagrams, between(w.hosts(), w.hosts())})
				w.found()
				w.says("p01 warns: other hosts reach this peer by TCP, but not by UDP")

				w.powerOff(lost)
				w.awaitSteps(longestStandstill)
			})
		})
	}
}

// A firewall that refuses connections does not prove a peer dead.
//
// Promise: one group.
func TestRefusalsMakeNoTwoGroups(t *testing.T) {
	for _, slots := range [][]int{{1, 1}, {2, 2}, {1, 1, 1, 1}} {
		t.Run(fmt.Sprint(slots), func(t *testing.T) {
			play(t, slots, func(w *world) {
				w.found()
				w.awaitSteps(longestStandstill)
				w.begin(outage{memnet.RefuseNew, between(w.hosts(), w.hosts())})
				w.addOn(0)

				w.watch(time.Minute, true)
				if hosts := slices.Compact(w.ring()); len(hosts) != 1 {
					w.t.Errorf("the ring has the hosts %v", hosts)
				}
				w.checkAudit()
			})
		})
	}
}

// Two newcomers are a majority, but wait for the only peer that has the state.
func TestNewcomersWaitForTheState(t *testing.T) {
	play(t, []int{1, 0}, func(w *world) {
		w.found()
		w.awaitSteps(longestStandstill)
		w.all(nil)[0].holdUp(10 * time.Second)
		time.Sleep(stepTime * 3)
		w.addOn(1)
		w.addOn(1)
		w.await("the newcomers are not admitted", 5*time.Second, func() bool { return len(w.view()) == 3 })

		heal := w.begin(outage{memnet.DropAll, bothWays([]int{0}, []int{1})})
		time.Sleep(20 * time.Second)
		w.says("p0[12] paused")
		heal()
		w.await("the newcomers do not get the state", time.Minute, w.isSettled)
		w.awaitSteps(longestStandstill)
	})
}

// Each host hears another, and none is heard by that. All know that they lack a majority, so a user's limit applies.
func TestCircleOfDeafHostsStops(t *testing.T) {
	play(t, []int{1, 1, 1}, func(w *world) {
		w.configure = func(cfg *elastic.Config) { cfg.Membership.OnPartition = "stop" }
		w.found()
		w.begin(outage{memnet.DropAll, []way{{0, 1}, {1, 2}, {2, 0}}})

		w.await("the workers do not stop", 30*time.Second, w.hasEnded)
		w.says("p00 exits; .* cut off from the others")
	})
}

func TestReplacementTakesItsHostsPlace(t *testing.T) {
	play(t, []int{1, 1, 2, 1}, func(w *world) {
		w.found()
		for _, hosts := range [][]int{{1}, {2}, {0}, {3, 0}, {2, 3, 1}} {
			for _, host := range hosts {
				for _, k := range w.workersOn(host) {
					w.kill(k)
				}
				w.awaitSteps(longestStandstill)
			}
			w.replace()
			w.await("the replacements do not join", time.Minute, w.isSettled)

			ring := slices.Compact(w.ring())
			first := slices.Index(ring, 0)
			if turned := slices.Concat(ring[first:], ring[:first]); !slices.Equal(turned, w.hosts()) {
				w.t.Errorf("after the hosts %v the ring is %v", hosts, ring)
			}
		}
	})
}
