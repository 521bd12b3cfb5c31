package crowd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/examples"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
)

// A whole training run among many peers, in three parts. The real agreement gives the time of a death and of a join
// (Play). Flows on the cluster's network give the time of a step. Then the run is walked through step by step, with
// failures at random times, once as ringrun meets them and once for a job that restarts from a checkpoint.

// A Training is a run on a cluster.
type Training struct {
	Cluster    *sim.Cluster
	Model      plan.Setup    // its layers and the time of a pass
	For        time.Duration // how long it lasts
	Restart    time.Duration // until a failed peer is back, or a restarted job
	Checkpoint time.Duration // the pause for a checkpoint, in the job that restarts
	Patience   time.Duration // real time for simulating the agreement; 0: no limit
	Seed       uint64
}

// An Outcome is the result of a Training with one codec and number of local steps. Its shares are of the passes that
// the peers would make if each worked alone and never failed.
type Outcome struct {
	Peers      int     `json:"np"`
	Way        string  `json:"way"`
	StepMS     float64 `json:"step_ms"`    // of a local step, if there are any
	Bytes      float64 `json:"bytes"`      // that a peer sends in it, on average
	Efficiency float64 `json:"efficiency"` // without failures
	Failures   int     `json:"failures"`
	DeathMS    float64 `json:"death_ms"`   // from the failure of a host until the others can reduce again
	JoinMS     float64 `json:"join_ms"`    // the pause for a newcomer, with the copy of the state
	Goodput    float64 `json:"goodput"`    // with failures
	Restarting float64 `json:"restarting"` // the goodput of the job that restarts

	// Unknown says why DeathMS, JoinMS and Goodput are 0: the agreement has found no view, or not within the patience.
	Unknown string `json:"unknown,omitempty"`
}

const (
	stateCopies = 3 // the size of a state, in models: it has the weights, and two moments of the solver
	maxFailures = 10_000_000
)

// Simulate reports the Outcome of each way.
func (t Training) Simulate(ctx context.Context, ways []examples.Way, report func(Outcome)) error {
	links, n := t.typicalLinks(), len(t.Cluster.Peers)
	took := map[string]float64{} // ms, by event
	patient, cancel := context.WithTimeoutCause(ctx, cmp.Or(t.Patience, sim.Forever), fmt.Errorf("the peers agreed on no view after %v of simulating", t.Patience))
	defer cancel()
	noView := links.Play(patient, n, false, func(r Row) { took[r.Event] = r.MS })
	failures := t.failures()
	if len(failures) > maxFailures {
		return fmt.Errorf("more than %d failures: simulate a shorter run, or a longer mtbf", maxFailures)
	}
	for _, w := range ways {
		s := t.Model
		s.Codec, s.Alone = w.Codec, w.Local
		o := Outcome{Peers: n, Way: w.String(), Failures: len(failures)}
		r, err := t.round(ctx, s)
		if err != nil {
			return err
		}
		r.time += sim.Seconds(links.allReduceCost(n, noteBytes).MS / 1e3)
		steps := float64(max(s.Alone, 1))
		o.StepMS, o.Bytes, o.Efficiency = ms(r.time)/steps, r.bytes/steps, r.ideal.Seconds()/r.time.Seconds()
		if o.Restarting = o.Efficiency * t.restart(r, failures); noView != nil {
			o.Unknown = noView.Error()
		} else {
			o.DeathMS, o.JoinMS = ms(sim.Silence)+took["death"], took["join"]+1e3*stateCopies*4*float64(s.Params)/links.Rate
			o.Goodput = o.Efficiency * t.goOn(r, failures, sim.Seconds(o.DeathMS/1e3), sim.Seconds(o.JoinMS/1e3))
		}
		report(o)
	}
	return nil
}

// typicalLinks returns the mean latency between the peers, and their median rate.
func (t Training) typicalLinks() Links {
	net, rng, n := sim.NewNet(t.Cluster), rand.New(rand.NewPCG(t.Seed, 't')), len(t.Cluster.Peers)
	links, rates := Links{Seed: t.Seed}, make([]float64, 1000)
	for i := range rates {
		a := rng.IntN(n)
		b := (a + 1 + rng.IntN(n-1)) % n
		links.Latency, rates[i] = links.Latency+net.Latency(a, b), net.Rate(a, b)
	}
	slices.Sort(rates)
	links.Latency, links.Rate = max(links.Latency/time.Duration(len(rates)), time.Microsecond), rates[len(rates)/2]
	return links
}

// A round is what happens from one all-reduce to the next: a step, or several local ones.
type round struct {
	time   time.Duration
	ideal  time.Duration // without communication, and without waiting for the slowest peer
	reduce time.Duration // of its all-reduces alone
	bytes  float64       // of one peer
}

// round returns the mean of some rounds. Faster peers get more samples, as with ringrun -shares auto.
func (t Training) round(ctx context.Context, s plan.Setup) (r round, err error) {
	net, rng, n := sim.NewNet(t.Cluster), rand.New(rand.NewPCG(t.Seed, 'r')), len(t.Cluster.Peers)
	speed, steps, rounds := 0.0, max(s.Alone, 1), max(3, 2000/n)
	for _, p := range net.Peers {
		speed += p.Speed / float64(n)
	}
	r.ideal = sim.Seconds(float64(steps) * s.Compute.Seconds() / speed)
	share, reduce := plan.Share(cmp.Or(s.Codec, "raw")), net.AllReduce(net.Ranks())
	net.Go(func() {
		net.Step(s, 0, share, reduce)
		r.reduce, r.bytes = net.Now(), net.Sent/float64(n)
		for range rounds {
			net.Step(s, net.Slowest(net.Ranks(), s.Compute, steps, rng), share, reduce)
		}
		r.time = (net.Now() - r.reduce) / time.Duration(rounds)
	})
	if err = net.Run(ctx, sim.Forever/2); err == nil && r.time == 0 {
		err = errors.New("a step would take years")
	}
	return r, err
}

// failures returns the times at which peers fail, in order.
func (t Training) failures() (times []time.Duration) {
	rng := rand.New(rand.NewPCG(t.Seed, 'f'))
	for _, p := range t.Cluster.Peers {
		for at := p.Failure(0, rng); at < t.For && len(times) <= maxFailures; at = p.Failure(at+t.Restart, rng) {
			times = append(times, at)
		}
	}
	slices.Sort(times)
	return times
}

// goOn returns the share of its work that a run keeps if it goes on without failed peers. The others keep their
// gradients and reduce them again. Replacements wait for the end of a round, and join together.
func (t Training) goOn(r round, failures []time.Duration, death, join time.Duration) float64 {
	var now time.Duration
	n, failed, back, work := len(t.Cluster.Peers), 0, 0, 0.0
	for now < t.For {
		next := t.For // of the next change; the rounds before it are all alike
		if failed < len(failures) {
			next = failures[failed]
		}
		if back < failed {
			next = min(next, failures[back]+t.Restart)
		}
		calm := max(next-now, 0) / r.time
		work, now = work+float64(calm)*float64(n-failed+back), now+calm*r.time
		end := now + r.time
		if due, _ := slices.BinarySearch(failures[:failed], now-t.Restart+1); due > back {
			back, end = due, end+join
		}
		for ; failed < len(failures) && failures[failed] < end; failed++ {
			end = max(end, failures[failed]+death+r.reduce)
		}
		if end > t.For && end > now+r.time {
			break // interrupted until the end
		}
		work, now = work+float64(max(n-failed+back, 0)), end
	}
	return work * r.time.Seconds() / float64(n) / max(now, t.For).Seconds()
}

// restart returns the share of its work that a job keeps if each failure takes it back to its last checkpoint. It
// writes these at the interval of Young and Daly, which is the best.
func (t Training) restart(r round, failures []time.Duration) float64 {
	if len(failures) == 0 {
		return 1
	}
	between := t.For.Seconds() / float64(len(failures))
	interval := max(sim.Seconds(math.Sqrt(2*t.Checkpoint.Seconds()*between)), r.time)
	var began, kept time.Duration
	for _, at := range failures {
		kept += max(at-began, 0) / (interval + t.Checkpoint) * interval
		began = at + t.Restart
	}
	last := max(t.For-began, 0).Seconds() * interval.Seconds() / (interval + t.Checkpoint).Seconds()
	return (kept.Seconds() + last) / t.For.Seconds()
}
