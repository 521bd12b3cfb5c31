package allreduce

import (
	"context"
	"slices"
	"time"
)

// The cost model of the all-reduce algorithms. Tune measures its constants by timing all-reduces after a
// Comm has been opened. Among the algorithms that give the same bits, selector.auto then chooses the one with the
// shortest predicted time.

// Costs holds the constants of the model by which a Comm chooses an algorithm. An
// all-reduce of S bytes among n peers takes
//
//	steps(n)·Step + vectors(n)·(time to transfer S bytes)
//
// Ring has 2(n-1) steps, Direct 2, Exchange n-1 and Dissemination log2(n). A peer sends
// 2(n-1)/n vectors with Ring or Direct, and n-1 with the other two. For TwoLevel both numbers
// depend on the hosts, so they count as one, and Tune multiplies Ring's constants by them.
//
// The transfer time includes the time to reduce the bytes, which differs between algorithms.
// It also depends on the caches, so it is measured at several sizes and interpolated linearly.
//
// The constants are per step and per vector, so they remain valid for another number of peers.
type Costs [costed]Cost // of Ring, Exchange, …

// costed is how many algorithms have a Cost: all but Auto and Direct.
const costed = int(TwoLevel)

// Costs returns the result of Tune, or nil before Tune has run.
func (c *selector) Costs() *Costs {
	c.engine.mu.Lock()
	defer c.engine.mu.Unlock()
	return c.costs
}

// Cost holds the constants of one algorithm, in nanoseconds. It is unknown if Step is 0.
type Cost struct {
	Step  float64
	Bytes [len(probes)]float64 // transfer time of probes[i] bytes, minus that of the first probe
}

// probes are the sizes at which Tune measures.
var probes = [...]int{8, 16 << 10, 256 << 10}

// slowLoad is the total transfer time of whole vectors, in nanoseconds, above which a link counts as slow.
const slowLoad = 10e6

// wholeBytes limits the total size of vectors that are sent whole, because every peer stores all of them.
const wholeBytes = 16 << 20

// Time predicts the duration of an all-reduce of this size among n peers. The prediction
// must be equal on all peers, so explicit conversions round each product: some processors
// would otherwise use a fused multiply-add.
func (k *Costs) Time(a Algorithm, n, bytes int) time.Duration {
	cost := k.of(a)
	return time.Duration(float64(algorithms[a].steps(n)*cost.Step) + float64(algorithms[a].vectors(n)*k.transferTime(a, bytes)))
}

// of returns the cost of an algorithm. If Exchange or Dissemination was not measured,
// among two peers for example, it gets the cost of the other one.
func (k *Costs) of(a Algorithm) Cost {
	if a == Direct { // the same bytes
		a = Ring
	}
	cost := k[a-Ring]
	if cost.Step == 0 && a.sendsWhole() {
		cost = k[(Exchange+Dissemination-a)-Ring]
	}
	return cost
}

// transferTime interpolates the time to send so many bytes. Beyond the largest probe a
// byte never costs less than with Ring, because the link is the same.
func (k *Costs) transferTime(a Algorithm, bytes int) float64 {
	cost := k.of(a)
	i := 1
	for i < len(probes)-1 && bytes > probes[i] {
		i++
	}
	slope := cost.slope(i)
	if bytes > probes[i] {
		if a.sendsWhole() {
			slope = max(slope, k[0].slope(i))
		}
		return cost.Bytes[i] + float64(slope*float64(bytes-probes[i]))
	}
	return cost.Bytes[i-1] + float64(slope*float64(bytes-probes[i-1]))
}

func (c Cost) slope(i int) float64 {
	return (c.Bytes[i] - c.Bytes[i-1]) / float64(probes[i]-probes[i-1])
}

// times returns the cost of so many steps and vectors.
func (c Cost) times(steps, vectors float64) Cost {
	c.Step *= steps
	for i := range c.Bytes {
		c.Bytes[i] *= vectors
	}
	return c
}

// cheapest returns the algorithm with the shortest predicted time; of several, the last.
func (k *Costs) cheapest(among []Algorithm, n, bytes int) Algorithm {
	best := Ring
	for _, a := range among {
		if a.sendsWhole() && n*bytes > wholeBytes || k.of(a).Step == 0 {
			continue
		}
		if a == Exchange && slices.Contains(among, Dissemination) && k.prefersChords(n, bytes) {
			continue
		}
		if k.penalized(a, n, bytes) <= k.penalized(best, n, bytes) {
			best = a
		}
	}
	return best
}

// prefersChords reports whether Dissemination rules out Exchange. Among more than three peers it sends the same bytes in
// fewer steps, so a measurement that favours Exchange is noise, unless the chords are much slower than the other links.
func (k *Costs) prefersChords(n, bytes int) bool {
	return n > 3 && k.Time(Dissemination, n, bytes) < 2*k.Time(Exchange, n, bytes)
}

// penalized is Time plus penalties for algorithms that send vectors whole. Beyond the largest probe
// they lack pipelining, and overflow the caches sooner. And on slow links several all-reduces are in
// flight together, whose transfer times add up while their step latencies overlap.
func (k *Costs) penalized(a Algorithm, n, bytes int) time.Duration {
	t := k.Time(a, n, bytes)
	if load := float64(algorithms[a].vectors(n) * k.transferTime(a, bytes)); a.sendsWhole() && load > slowLoad {
		t += time.Duration(load / 2)
	}

	from := probes[len(probes)-1]
	if n > 2 { // they also send more than Ring, and their times vary more, so Ring should win a close call
		from = probes[1]
	}
	if a.sendsWhole() && bytes > from {
		t += (t - k.Time(a, n, from)) / 4
	}
	return t
}

// Tune sets the costs by which AllReduce and Start choose an algorithm, and returns them.
// If rank 0 passes known costs, from an earlier Comm, all peers adopt those; known is ignored
// on other ranks. Otherwise the peers measure, which takes tens of milliseconds on fast links.
// Up to eight peers time Ring, Exchange and Dissemination; more peers time only some (see measureMany).
// The costs change the speed of an all-reduce, and never its result.
// Every peer must call Tune, between the same two collectives.
func (c *Comm) Tune(ctx context.Context, known *Costs) (*Costs, error) {
	if all := c.Algorithms(); all == nil || slices.Contains(all, Shared) { // there is nothing to choose
		return known, nil
	}
	t := &tuner{Comm: c}
	if known != nil && c.rank == 0 {
		t.found = *known
	}
	if err := t.broadcastCosts(ctx); err != nil {
		return nil, err
	}
	c.mu.Lock()
	levels := c.hierarchy
	c.mu.Unlock()

	if t.found[0].Step == 0 {
		if err := t.measure(ctx, levels); err != nil {
			return nil, err
		}
		if err := t.broadcastCosts(ctx); err != nil {
			return nil, err
		}
	}
	if levels != nil {
		steps, vectors := levels.betweenPlaces()
		t.found[TwoLevel-Ring] = t.found[0].times(steps, vectors)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.costs = &t.found
	return c.costs, nil
}

// Link returns the latency of one step of Ring, and the bandwidth of its links for
// large vectors, in bytes per second.
func (k *Costs) Link() (step time.Duration, bandwidth float64) {
	last := len(probes) - 1
	return time.Duration(k[0].Step), 1e9 / max(k[0].slope(last), 1e-6)
}

// A tuner measures what algorithms cost on a Comm.
type tuner struct {
	*Comm
	found Costs
}

// broadcastCosts replaces the costs of every peer by those of rank 0.
func (c *tuner) broadcastCosts(ctx context.Context) error {
	k, flat := &c.found, []float64(nil)
	for _, cost := range k {
		flat = append(append(flat, cost.Step), cost.Bytes[:]...)
	}
	if err := c.Broadcast(ctx, Of(flat), 0); err != nil {
		return err
	}
	for i := range k {
		k[i].Step = flat[0]
		copy(k[i].Bytes[:], flat[1:])
		flat = flat[1+len(probes):]
	}
	return nil
}

const (
	// tuneTime is how long peers time one size by all algorithms, or by one if there are many peers.
	tuneTime = 30 * time.Millisecond
	tuneMost = 31          // maximum runs per size and algorithm
	tuneSlow = time.Second // the largest size is skipped if one run of each algorithm would take longer

	// timedPeers is the largest ring in which every algorithm is timed. Ring takes 2(n-1)
	// steps, so in larger rings that would take too long.
	timedPeers = 8
	manyBytes  = 256 << 10              // what a peer sends in one measurement, among more than timedPeers
	manyTime   = 100 * time.Millisecond // there Ring is not timed if one all-reduce would take longer
)

// measure times the algorithms among which there is a choice.
func (c *tuner) measure(ctx context.Context, levels *hierarchy) (err error) {
	all := c.timed()
	switch {
	case levels != nil && levels.far:
		return c.measureLine(ctx, levels)
	case c.size > timedPeers:
		return c.measureMany(ctx, all)
	}
	for _, a := range all {
		sizes := probes
		if levels != nil && a.sendsWhole() { // larger vectors use TwoLevel; Ring still measures the links for that
			sizes[len(sizes)-1] = levelsBytes
		}
		if c.found[a-Ring], err = c.cost(ctx, a, sizes[:], len(all)); err != nil {
			return err
		}
	}
	return nil
}

// measureMany times the algorithm with the fewest steps, and Ring only if that is quick enough;
// otherwise Ring gets the same constants.
func (c *tuner) measureMany(ctx context.Context, all []Algorithm) error {
	k := &c.found
	whole := Exchange
	if slices.Contains(all, Dissemination) {
		whole = Dissemination
	}
	cost, err := c.costOfMany(ctx, whole)
	if err != nil {
		return err
	}
	k[whole-Ring] = cost // stands for both Exchange and Dissemination, see Costs.of
	short, err := c.broadcastDecision(ctx, cost.Step*algorithms[Ring].steps(c.size) < float64(manyTime))
	if short && err == nil {
		cost, err = c.costOfMany(ctx, Ring)
	}
	k[0] = cost
	return err
}

// measureLine times TwoLevel between distant sites, where no other algorithm is used. From the result
// it derives the cost of one link between sites, and gives that to the other algorithms.
func (c *tuner) measureLine(ctx context.Context, levels *hierarchy) error {
	cost, err := c.costOfMany(ctx, TwoLevel)
	steps, vectors := levels.betweenPlaces()
	for i := range c.found {
		c.found[i] = cost.times(1/steps, 1/vectors)
	}
	return err
}

// costOfMany is cost with only two sizes, for large rings.
func (c *tuner) costOfMany(ctx context.Context, a Algorithm) (Cost, error) {
	bytes := max(2*probes[0], int(manyBytes/algorithms[a].vectors(c.size))&^3)
	return c.cost(ctx, a, []int{probes[0], bytes}, 1)
}

// cost times an algorithm with growing sizes, and interpolates linearly between and beyond them.
// sharing is the number of algorithms among which tuneTime is divided.
func (c *tuner) cost(ctx context.Context, a Algorithm, sizes []int, sharing int) (cost Cost, err error) {
	var took []float64
	for i, bytes := range sizes {
		if i > 1 {
			most := took[i-1] + (took[i-1]-took[i-2])*float64(bytes/sizes[i-1])
			more, err := c.broadcastDecision(ctx, most*float64(sharing) < float64(tuneSlow))
			if err != nil {
				return cost, err
			}
			if !more {
				sizes = sizes[:i]
				break
			}
		}
		t, err := c.medianTime(ctx, a, bytes, tuneTime/time.Duration(sharing))
		if err != nil {
			return cost, err
		}
		if i > 0 {
			t = max(t, took[i-1])
		}
		took = append(took, t)
	}
	cost.Step = max(1, took[0]/algorithms[a].steps(c.size))
	for i, bytes := range probes {
		k := 1
		for k < len(sizes)-1 && bytes > sizes[k] {
			k++
		}
		slope := (took[k] - took[k-1]) / float64(sizes[k]-sizes[k-1])
		cost.Bytes[i] = (took[k-1] - took[0] + slope*float64(bytes-sizes[k-1])) / algorithms[a].vectors(c.size)
	}
	return cost, nil
}

// broadcastDecision returns rank 0's value of yes on all peers.
func (c *tuner) broadcastDecision(ctx context.Context, yes bool) (bool, error) {
	said := []int32{0}
	if yes {
		said[0] = 1
	}
	err := c.Broadcast(ctx, Of(said), 0)
	return said[0] > 0, err
}

// medianTime repeats an all-reduce of this size for a while, and returns the median in nanoseconds. The
// first half of the runs is warm-up: a peer may be late, and links take time to become fast. Rank 0
// signals the last run through the first element of the vector.
func (c *tuner) medianTime(ctx context.Context, a Algorithm, bytes int, while time.Duration) (float64, error) {
	var times []time.Duration
	x := noise(bytes)[:bytes/4]
	start := time.Now()
	for more := true; more; {
		x[0] = 0
		if c.rank == 0 && (len(times) == 0 || time.Since(start) < while && len(times) < tuneMost) {
			x[0] = 1
		}
		w := newAllReduce(c.engine, Of(x), Sum, nil) // without a codec there is a choice
		if err := w.setAlgorithm(a); err != nil {
			return 0, err
		}
		begin := time.Now()
		if err := c.run(ctx, w); err != nil {
			return 0, err
		}
		times = append(times, time.Since(begin))
		more = x[0] > 0
	}
	return float64(medianOfPairs(times[(len(times)+1)/2:])), nil
}

// medianOfPairs returns the median of the means of successive times. A peer that shares a processor sees short
// and long runs in turn, and the median of single runs would be either.
func medianOfPairs(times []time.Duration) time.Duration {
	const fewest = 6 // with fewer, one preempted run would spoil half of the pairs
	means := slices.Clone(times)
	if len(times) >= fewest {
		means = means[1:]
		for i := range means {
			means[i] = (times[i] + times[i+1]) / 2
		}
	}

	slices.Sort(means)
	return means[len(means)/2]
}
