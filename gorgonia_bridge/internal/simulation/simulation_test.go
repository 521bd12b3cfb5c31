package simulation

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/chaos"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/memnet"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestSimulation lets random faults happen to random jobs. Each job must end with the undisturbed result.
//
// Promise: every sample once.
// Promise: atomic steps.
// Promise: state transfer.
// Promise: planned changes.
// Promise: one result.
// Promise: resumption.
// Promise: no single disk.
// Promise: complete audit.
// Promise: one group.
// Promise: broken links.
func TestSimulation(t *testing.T) {
	usual := 10
	if ringtest.InTier(ringtest.Merge) {
		usual = 200
	}

	seeds.Each(t, usual, func(t *testing.T, seed uint64) {
		memnet.Run(t, func(t *testing.T, net *memnet.Net) {
			random := rand.New(rand.NewPCG(seed, 99))
			net.Latency = oneOf(random, 100*time.Microsecond, time.Millisecond, 10*time.Millisecond)
			w := newWorld(t, net, random, randomJob(random))

			oneOf(random, w.playOutage, w.playOutage, w.playLostHost, w.playChurn, w.playStorm, w.playStorm, w.playPlan)()
			w.finish()
		})
	})
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func randomJob(random *rand.Rand) job {
	return job{
		program:     oneOf(random, shards, wrapped),
		slots:       oneOf(random, []int{1, 1}, []int{2, 1}, []int{2, 2}, []int{1, 1, 1}, []int{1, 1, 1}, []int{1, 2, 1}, []int{1, 1, 1, 1}, []int{1, 1, 1, 1}, []int{2, 1, 1, 1, 1}),
		epochs:      3,
		codec:       oneOf(random, "", "", "", "half", "int8"),
		checkpoints: random.IntN(3) == 0,
		ballast:     oneOf(random, 0, 0, 0, heavy),
	}
}

// longestStandstill is the time within which a majority must make its next step.
const longestStandstill = 15 * time.Second

// playOutage breaks the network once, for long, and perhaps changes the view meanwhile.
func (w *world) playOutage() {
	w.found()
	time.Sleep(w.upTo(5 * time.Second))

	o := w.randomOutage()
	heal := w.begin(o)
	defer heal()
	if o.fault != memnet.DropAll { // the present ring may not notice it
		time.Sleep(w.upTo(3 * time.Second))
		oneOf(w.random, w.addOne, w.drainOne, func() { w.killSome(1) })()
	}
	w.watch(longestStandstill+w.upTo(10*time.Second), w.hasMajority(o))
}

// watch lets time pass. If the run must go on, it fails when that stands still.
func (w *world) watch(duration time.Duration, mustGoOn bool) {
	w.t.Helper()
	for began := time.Now(); time.Since(began) < duration && !w.hasEnded(); time.Sleep(lookInterval) {
		steps, at := w.progress()
		isLast := steps+1 >= uint64(w.epochs*epochSteps)
		if mustGoOn && !isLast && min(time.Since(at), time.Since(began)) >= longestStandstill {
			w.t.Fatalf("a connected majority has stood still for %v", longestStandstill)
		}
	}
}

// playLostHost cuts the power of a host, which may lack UDP like all others. Later the whole job may be killed.
func (w *world) playLostHost() {
	if w.random.IntN(3) == 0 {
		w.begin(outage{memnet.DropDatagrams, between(w.hosts(), w.hosts())})
	}
	w.found()
	time.Sleep(w.upTo(15 * time.Second))

	host := w.random.IntN(len(w.slots))
	hasMost := 2*w.slots[host] > len(w.view())
	o, boot := w.powerOff(host)
	w.watch(w.upTo(25*time.Second), w.hasMajority(o))
	boot()
	if hasMost { // only a launcher can prove to the others that those have not gone on without them
		w.restart()
		return
	}
	time.Sleep(w.upTo(3 * time.Second))
	w.replace()

	time.Sleep(w.upTo(10 * time.Second))
	if steps, _ := w.progress(); w.checkpoints && steps < uint64(w.epochs*epochSteps-3) {
		w.restart()
	}
}

// playChurn lets workers die, come, leave and stall in quick succession, on a healthy network.
func (w *world) playChurn() {
	w.found()
	for range 2 + w.random.IntN(6) {
		time.Sleep(w.upTo(oneOf(w.random, 100*time.Millisecond, 4*time.Second)))
		oneOf(w.random, func() { w.killSome(1) }, func() { w.killSome(3) }, w.replace, w.addOne, w.drainOne, w.stallOne)()
	}

	w.awaitExits()
	w.saysNot("the link between")
}

// playStorm lets outages overlap with each other, and with newcomers and stalls.
func (w *world) playStorm() {
	w.found()
	var heals []func()
	for range 2 + w.random.IntN(5) {
		time.Sleep(w.upTo(oneOf(w.random, 2*time.Second, 10*time.Second)))
		switch choice := w.random.IntN(6); {
		case choice < 3:
			heals = append(heals, w.begin(w.randomStormOutage()))
		case choice == 3:
			oneOf(w.random, w.addOne, w.stallOne)()
		case len(heals) > 0:
			heals[0]()
			heals = heals[1:]
		}
	}

	time.Sleep(w.upTo(10 * time.Second))
	for _, heal := range heals {
		heal()
	}
}

// randomStormOutage leaves out refusals. Together with lost datagrams they look exactly like a death; see the
// conditions of the promise "One group".
func (w *world) randomStormOutage() outage {
	for {
		if o := w.randomOutage(); o.fault != memnet.RefuseNew {
			return o
		}
	}
}

// playPlan adds and drains workers, which must cost no step.
func (w *world) playPlan() {
	w.found()
	for range 1 + w.random.IntN(4) {
		time.Sleep(w.upTo(4 * time.Second))
		oneOf(w.random, w.addOne, w.drainOne)()
	}

	w.awaitExits()
	for _, k := range w.all(func(k *worker) bool { return k.retries > 0 }) {
		w.t.Errorf("%s has repeated %d steps, although all changes were planned", k.name, k.retries)
	}
}

// awaitExits waits for the end of the job, on a network that has healed.
func (w *world) awaitExits() {
	w.t.Helper()
	w.await("the job does not end", 5*time.Minute, func() bool {
		w.replace()
		return len(w.all((*worker).isRunning)) == 0
	})
}

// finish waits for the end of the job, and checks its result.
func (w *world) finish() {
	w.t.Helper()
	w.awaitExits()

	finishers := w.all(func(k *worker) bool { return k.weights != nil })
	if len(finishers) == 0 || w.saves == 0 {
		w.t.Fatalf("the result is lost: %d workers have it, and %d have saved it", len(finishers), w.saves)
	}
	for _, k := range finishers {
		if !slices.Equal(k.weights, finishers[0].weights) {
			w.t.Errorf("%s and %s end with different weights", k.name, finishers[0].name)
		}
	}
	for _, k := range w.all(func(k *worker) bool { return k.err != nil && !isExcusable(k.err) }) {
		w.t.Errorf("%s has failed: %v", k.name, k.err)
	}

	w.checkWeights(finishers[0].weights)
	w.checkAudit()
}

// isExcusable reports whether a worker has failed only because it could not get into the group.
func isExcusable(err error) bool {
	says := func(phrase string) bool { return strings.Contains(err.Error(), phrase) }
	return chaos.TooLate(err.Error()) || slices.ContainsFunc([]string{"cannot join run", "no ring has opened"}, says)
}

func (w *world) checkWeights(got []float64) {
	w.t.Helper()
	tolerance := 1e-12
	if w.codec != "" {
		tolerance = 1e-3
	}

	for i, want := range w.program.undisturbed(w.epochs) {
		if math.Abs(got[i]-want) > tolerance {
			w.t.Errorf("the result is wrong: weight %d is %v, want %v", i, got[i], want)
			return
		}
	}
}

func (w *world) checkAudit() {
	w.t.Helper()
	report, err := elastic.CheckAudit(bytes.NewReader(w.audit.Bytes()))
	if err != nil && w.isOver { // otherwise all workers were killed before the first step
		w.t.Error(err)
	}
	for _, problem := range report.Problems {
		w.t.Errorf("the audit fails: %s", problem)
	}
}
