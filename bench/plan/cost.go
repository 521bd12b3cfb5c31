package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// The cost model behind Setup.Predict. An all-reduce costs latency plus transfer time, by a formula for each
// algorithm (Setup.cost). The buckets of a step then queue for the links as the backward pass completes them
// (Setup.simulateBuckets). Setup.Advice evaluates changes to the Setup on the same model.

// A cost is the time of an all-reduce, in seconds: latency, independent of its size, and transfer time (bytes).
type cost struct {
	latency, bytes float64
	wire           float64 // bytes that a host sends
	algorithm      string
}

func (c cost) time() float64 { return c.latency + c.bytes }

// A codec describes an encoding of the gradients.
type codec struct {
	share float64 // bytes on the wire per byte of the vector
	speed float64 // of encoding and decoding, in vector bytes per second
	late  bool    // nothing is sent before the backward pass ends
	loses string  // the loss of precision, in words
}

// codecs lists the codecs whose output size depends neither on the values nor on the shapes of the gradients.
var codecs = map[string]codec{
	"raw":  {share: 1, speed: math.Inf(1)},
	"half": {share: 0.5, speed: 6e9, loses: "gradients are rounded to 16 bits"},
	"bf16": {share: 0.5, speed: 6e9, loses: "gradients are rounded to the upper half of float32"},
	"int8": {share: 65. / 256, speed: 6e9, loses: "gradients are rounded to 8 bits"},
	"int4": {share: 9. / 64, speed: 4e9, late: true, loses: "gradients are rounded to 4 bits; the residual is sent in the next step"},
}

// Share returns the bytes that the named codec sends per byte of gradient, or 0 if this package does not know it.
func Share(name string) float64 { return codecs[name].share }

// meshPeers is the largest group in which all pairs of peers are linked when a lossy codec is used.
const meshPeers = 64

// wholeBytes limits peers × vector bytes for the algorithms that send whole vectors.
const wholeBytes = 16 << 20

// levelsBytes is the size from which hosts with several peers use two levels, whatever their links.
const levelsBytes = 64 << 10

// cost returns the cost of all-reducing size bytes by the algorithm that the peers would choose.
func (s Setup) cost(size int) cost { return s.cheapest(size, cost.time) }

// cheapest returns the cost of the algorithm that has the least price, where the peers have a choice.
func (s Setup) cheapest(size int, price func(cost) float64) cost {
	hosts := s.hosts()
	if hosts == 1 {
		return s.shared(min(s.Slots, s.Peers), size)
	}
	if s.Slots > 1 && size >= levelsBytes {
		return s.twoLevel(hosts, size)
	}

	best := s.ring(s.Peers, hosts, size)
	others := []cost{}
	if s.Codec != "raw" && s.Peers > 2 && s.Peers <= meshPeers && s.Slots == 1 {
		others = append(others, s.direct(size))
	}
	if s.Codec == "raw" && s.Peers*size <= wholeBytes {
		others = append(others, s.exchange(size), s.dissemination(size))
	}
	for _, c := range others {
		if price(c) < price(best) {
			best = c
		}
	}
	return best
}

// AllReduce returns the time of one all-reduce of that many bytes.
func (s Setup) AllReduce(bytes int) time.Duration {
	s.Layers = []Layer{{}} // none are needed
	return seconds(s.withDefaults().cost(bytes).time())
}

// sendTime returns the seconds that a host needs to send size bytes of a vector, limited by its link or by the codec.
func (s Setup) sendTime(size float64) float64 {
	return max(s.encodedBytes(size)/s.Link.Bandwidth, size/codecs[s.Codec].speed)
}

func (s Setup) encodedBytes(size float64) float64 { return size * codecs[s.Codec].share }

// direct takes 2 steps, and sends what a ring does.
func (s Setup) direct(size int) cost {
	c := s.ring(s.Peers, s.Peers, size)
	c.latency, c.algorithm = 2*s.Link.Latency.Seconds(), "direct"
	return c
}

// ring takes 2(n-1) steps and sends 2(n-1)/n vectors. The ring leaves each host once, so
// only hosts of its n hops cross the network.
func (s Setup) ring(n, hosts, size int) cost {
	steps, sent := float64(2*(n-1)), 2*float64(n-1)/float64(n)*float64(size)
	far := float64(hosts) / float64(n)
	hop := far*s.Link.Latency.Seconds() + (1-far)*s.Local.Latency.Seconds()
	return cost{steps * hop, s.sendTime(sent), s.encodedBytes(sent), "ring"}
}

// gather is the second half of a ring's all-reduce.
func (s Setup) gather(size int) cost {
	c := s.ring(s.Peers, s.hosts(), size)
	return cost{c.latency / 2, c.bytes / 2, c.wire / 2, "gathering factors"}
}

// exchange takes n-1 steps and sends n-1 vectors.
func (s Setup) exchange(size int) cost {
	n := float64(s.Peers)
	return cost{(n - 1) * s.Link.Latency.Seconds(), s.sendTime((n - 1) * float64(size)), (n - 1) * float64(size), "exchange"}
}

// dissemination takes log2 n steps and sends n-1 vectors; those of all peers of a
// host leave it over one link.
func (s Setup) dissemination(size int) cost {
	n := float64(s.Peers)
	sent := (n - 1) * float64(size) * float64(s.Slots)
	return cost{math.Ceil(math.Log2(n)) * s.Link.Latency.Seconds(), s.sendTime(sent), sent, "dissemination"}
}

// shared is an all-reduce within one host, where peers read each other's vectors from shared memory.
func (s Setup) shared(n, size int) cost {
	return cost{float64(n) * s.Local.Latency.Seconds(), float64(n) / 2 * float64(size) / s.Local.Bandwidth, 0, "shared"}
}

// pieceBytes is the size of the pieces in which the two-level algorithm pipelines a vector.
const pieceBytes = 512 << 10

// twoLevel reduces within hosts, then across hosts, and distributes the result within hosts. The stages
// are pipelined, so the time is that of the slower stage plus that of one piece in the other.
func (s Setup) twoLevel(hosts, size int) cost {
	across, within := s.ring(hosts, hosts, size), s.shared(s.Slots, size)
	first := min(1, pieceBytes/float64(size))
	return cost{
		latency:   across.latency + 2*within.latency,
		bytes:     max(across.bytes, within.bytes) + first*min(across.bytes, within.bytes),
		wire:      across.wire,
		algorithm: "two-level",
	}
}

// A stepComm summarizes the all-reduces of a step. Times are in seconds from the start of the step.
type stepComm struct {
	end       float64 // when the last bucket is reduced
	busy      float64 // time with at least one all-reduce in flight
	bytes     float64 // transfer time, without latency
	wire      float64 // bytes that a host sends
	buckets   int
	algorithm string
}

// simulateBuckets simulates the all-reduces of a step whose passes take compute seconds. Transfers are
// serialized, but latencies overlap as long as at most InFlight bytes are in flight.
func (s Setup) simulateBuckets(compute float64) stepComm {
	var f stepComm
	if s.Peers == 1 {
		f.end = compute
		return f
	}
	free, most := 0.0, 0
	if s.Factors > 0 && s.hosts() > 1 { // the first are ready during the forward pass, before any gradient
		c, start := s.gather(s.Factors), compute*s.Forward/2
		f = stepComm{end: start + c.time(), busy: c.time(), bytes: c.bytes, wire: c.wire, algorithm: c.algorithm}
		free, most = start+c.bytes, s.Factors/2
	}

	cycle := s.Cycle.Seconds()
	for _, b := range s.buckets(compute) {
		f.buckets++
		c := s.cost(b.Bytes)
		if b.tables {
			c = s.tablesCost()
		}
		start := max(b.Ready, free)
		if cycle > 0 {
			start = math.Ceil(start/cycle) * cycle
		}
		whole := c.latency + c.bytes
		free = start + max(c.bytes, whole*min(1, float64(b.Bytes)/InFlight))
		if cycle > 0 {
			free = start + whole // with cycles, a bucket waits until the previous one is reduced
		}
		f.busy += min(whole, max(0, start+whole-max(f.end, start)))
		f.end = max(f.end, start+whole)
		f.bytes += c.bytes
		f.wire += c.wire
		if b.Bytes > most {
			most, f.algorithm = b.Bytes, c.algorithm
		}
	}
	return f
}

// A Bucket is a group of gradients that are all-reduced together.
type Bucket struct {
	Bytes  int
	Ready  float64 // when the last of them is
	tables bool    // they are those of Setup.Tables
}

// Buckets returns the buckets of a step. Their times are shares of Compute.
func (s Setup) Buckets() []Bucket { return s.withDefaults().buckets(1) }

// buckets packs the gradients in the order in which they are ready. Those of a layer
// stay together: a bucket is closed when it is large enough.
func (s Setup) buckets(compute float64) (all []Bucket) {
	work := 0.0
	for _, l := range s.Layers {
		work += l.Work
	}
	forward := compute * s.Forward
	var b Bucket
	done, limit := 0.0, s.First
	for _, l := range s.Layers {
		done += l.Work
		b.Ready = forward + (compute-forward)*done/work
		if s.Late || s.Alone > 1 || codecs[s.Codec].late {
			b.Ready = compute
		}
		if b.Bytes += l.Params * s.Width; b.Bytes >= limit {
			all = append(all, b)
			b.Bytes, limit = 0, s.Bucket
		}
	}
	if b.Bytes > 0 {
		all = append(all, b)
	}
	if s.Tables.Touched > 0 { // embeddings come first in a model, so their gradients are last
		all = append(all, Bucket{s.Tables.Params * s.Width, compute, true})
	}
	return all
}

// bottleneck describes what limits the step, for Prediction.Limit.
func (s Setup) bottleneck(p Prediction, compute float64) string {
	exposed, step := p.Exposed.Seconds(), p.Step.Seconds()
	comm, backward := p.Comm.Seconds(), compute*(1-s.Forward)
	switch {
	case s.Peers == 1:
		return "computation: there is only one peer"
	case exposed < 0.02*step && s.Jitter > 0 && p.Efficiency < 0.97:
		return "the slowest peer of each step, for which the others wait"
	case exposed < 0.02*step:
		return "computation: communication is hidden behind it"
	case p.latency > comm/2:
		return fmt.Sprintf("latency: %v of the communication time is message latency, not data transfer", round(seconds(p.latency)))
	case p.Algorithm == "rows":
		return fmt.Sprintf("the rows: each peer receives %.0f touched rows from every other peer, after the backward pass", s.touched())
	case s.Late || s.Alone > 1 || codecs[s.Codec].late:
		return fmt.Sprintf("bandwidth: %s leave each host in a step, and none of that overlaps with computation", event.Size(uint64(p.Wire)))
	case comm > backward:
		return fmt.Sprintf("bandwidth: %s leave each host in a step, which takes %v, and the backward pass hides at most %v of that",
			event.Size(uint64(p.Wire)), round(p.Comm), round(seconds(backward)))
	}
	return fmt.Sprintf("the end: %v of communication are left when the backward pass has ended, because the last gradients are large", round(p.Exposed))
}

// round rounds d to three significant digits.
func round(d time.Duration) time.Duration {
	for unit := time.Duration(1); ; unit *= 10 {
		if d < 1000*unit {
			return d.Round(unit)
		}
	}
}

// An Advice is a suggested change to a Setup, with its predicted effect.
type Advice struct {
	What  string     `json:"what"`
	Needs string     `json:"needs"` // its side effects or requirements
	Then  Prediction `json:"then"`
	Gain  float64    `json:"gain"`  // in efficiency
	Times float64    `json:"times"` // throughput relative to the unchanged Setup
}

const (
	littleComm = 0.05 // target for communication's share of the time
	mostLocal  = 500  // most local steps to suggest: beyond, the loss in learning outweighs the gain in speed
)

// localStepsNeeded returns the number of local steps that brings communication down to littleComm, rounded up
// to one significant digit.
func (s Setup) localStepsNeeded() int {
	s.Alone = 2 // nothing is hidden
	p := s.predict()
	least := p.Exposed.Seconds() * 2 * (1 - littleComm) / littleComm / p.Compute.Seconds()
	if !(least > 1) {
		return 1
	}
	digit := math.Pow(10, math.Floor(math.Log10(least)))
	return int(min(math.Ceil(least/digit)*digit, mostLocal))
}

// leastGain is the smallest gain in efficiency that is worth an Advice.
const leastGain = 0.01

// Advice returns the changes that would improve efficiency, the largest gain first.
func (s Setup) Advice() ([]Advice, error) {
	s = s.withDefaults()
	if err := s.validate(); err != nil {
		return nil, err
	}
	now := s.predict()
	var all []Advice
	try := func(what, needs string, change func(s *Setup)) {
		t := s
		change(&t)
		then := t.predict()
		if gain := then.Efficiency - now.Efficiency; gain >= leastGain {
			all = append(all, Advice{what, needs, then, gain, then.Efficiency / now.Efficiency})
		}
	}

	// With a codec or with local steps all gradients travel, and the size of those that have factors is not known.
	for _, name := range []string{"half", "int8", "int4"} {
		if s.Factors == 0 && codecs[name].share < codecs[s.Codec].share {
			try("-codec "+name, codecs[name].loses, func(t *Setup) { t.Codec = name })
		}
	}
	if n := s.localStepsNeeded(); s.Factors == 0 && n > s.Alone {
		try(fmt.Sprintf("-local %d", n), "this many local steps in a round: the model may learn less from each", func(t *Setup) { t.Alone = n })
	}
	if s.Late {
		try("overlap with the backward pass", "Bridge.VM in Gorgonia; else Comm.Start for each bucket", func(t *Setup) { t.Late = false })
	}
	try("twice the batch of each peer", "half as many steps for the same samples; mind the learning rate", func(t *Setup) {
		t.Compute *= 2
		t.Batch *= 2
		t.Factors *= 2
		if t.Tables.Touched > 0 {
			t.Tables.Touched = min(2*t.Tables.Touched, t.Tables.Params/t.Tables.Length)
		}
	})
	for _, b := range []int{1 << 20, 4 << 20} {
		if b > s.Bucket {
			try(fmt.Sprintf("buckets of %d MiB", b>>20), "the first as large as now", func(t *Setup) { t.Bucket = b })
		}
	}
	if s.Peers > s.Slots {
		try("links of twice the bandwidth", "", func(t *Setup) { t.Link.Bandwidth *= 2 })
		try("links of half the latency", "", func(t *Setup) { t.Link.Latency /= 2 })
		try("twice as many peers on each host", "CPUs for them", func(t *Setup) { t.Slots *= 2 })
	}
	slices.SortStableFunc(all, func(a, b Advice) int { return cmp.Compare(b.Gain, a.Gain) })
	return all, nil
}
