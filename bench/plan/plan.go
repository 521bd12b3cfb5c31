// Package plan predicts the step time of data-parallel training on n peers, from the step time of one peer
// and the latency and bandwidth of the links.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// [Setup.Predict] returns the time, how much communication the backward pass hides, and the bottleneck.
// [Setup.Advice] suggests improvements. In the model, gradients become ready
// layer by layer during the backward pass and are all-reduced in buckets, one after another; the step ends
// when the last bucket is reduced.
package plan

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership/input"
)

// A Setup describes the training run whose step is predicted. Zero fields mean the defaults given here.
type Setup struct {
	Peers   int
	Slots   int           // peers on each host; default 1
	Params  int           // parameters
	Width   int           // bytes per parameter; default 4
	Codec   string        // raw (default), half, bf16, int8 or int4
	Alone   int           // local steps between two all-reduces; default 1
	Compute time.Duration // of one peer in a step: forward and backward pass
	Update  time.Duration // time of the parameter update
	Batch   int           // samples of one peer in a step; 0: not known
	// Constant keeps the global batch fixed as peers are added (strong scaling). By default
	// the batch of each peer is fixed (weak scaling).
	Constant bool

	// Speeds are the relative speeds of the peers; at speed 1 a step takes Compute. The list repeats if
	// there are more peers. Samples are divided in proportion to speed, or equally if Even is set.
	// Default: all 1.
	Speeds []float64
	Even   bool

	Tables Tables `json:",omitzero"` // the embeddings, which Layers leave out
	// Factors is the bytes that the peers of a wrapped loop gather in a step, in place of gradients that Params leaves out. It is
	// that of the whole batch, and so the same for any number of peers.
	Factors int `json:",omitempty"`

	Forward float64       // the forward pass's fraction of Compute; default 1/3
	Layers  []Layer       // in the order of the backward pass; default: 64 alike
	First   int           // bytes of the first bucket; default 64 KiB
	Bucket  int           // of the others; default 256 KiB
	Late    bool          // no overlap: communication starts after the backward pass
	Cycle   time.Duration // all-reduces start only at multiples of it; default: at any time
	Jitter  float64       // relative standard deviation of Compute across peers and steps

	Link  Link // between hosts
	Local Link // within one; default: shared memory, 10 GB/s and 1 µs
}

// A Link delivers a message in Latency, which includes CPU overhead, plus its size divided by
// Bandwidth, in bytes per second. All peers of a host share the link.
type Link struct {
	Latency   time.Duration
	Bandwidth float64
}

// A Layer has some of the parameters. Its gradients are ready when the backward
// pass has been through it.
type Layer struct {
	Params int
	Work   float64 // of the backward pass, in any unit
}

// ErrSetup reports an invalid Setup.
type ErrSetup struct{ Why string }

func (e *ErrSetup) Error() string { return "plan: " + e.Why }

func bad(format string, args ...any) error { return &ErrSetup{fmt.Sprintf(format, args...)} }

const evenLayers = 64

// InFlight is how many bytes of vectors a peer works on at the same time.
const InFlight = 64 << 20

// SharedMemory is the default of Setup.Local.
var SharedMemory = Link{time.Microsecond, 10e9}

// payload is the share of a line's rate that carries payload, as measured.
const payload = 0.94

// ParseBandwidth returns the payload in bytes per second: a rate in bits is a line rate, one in bytes is payload.
func ParseBandwidth(s string) (float64, error) {
	x, bits, err := input.Rate(s)
	if bits {
		x *= payload
	}
	return x, err
}

// ParseSpeeds parses a list of relative speeds, such as 1,1,0.5.
func ParseSpeeds(text string) (all []float64, err error) {
	for _, part := range input.List(text) {
		v, err := input.Share(part)
		if err != nil || !(v >= 0.001 && v <= 1000) {
			return nil, cmp.Or(err, fmt.Errorf("a peer of speed %v, expected 0.001 to 1000", v))
		}
		all = append(all, v)
	}
	return all, nil
}

func (s Setup) withDefaults() Setup {
	s.Slots, s.Width, s.Alone = max(s.Slots, 1), cmp.Or(s.Width, 4), cmp.Or(s.Alone, 1)
	s.Forward = cmp.Or(s.Forward, 1./3)
	s.First, s.Bucket = cmp.Or(s.First, 64<<10), cmp.Or(s.Bucket, 256<<10)
	s.Codec = cmp.Or(s.Codec, "raw")
	s.Local.Latency = cmp.Or(s.Local.Latency, SharedMemory.Latency)
	s.Local.Bandwidth = cmp.Or(s.Local.Bandwidth, SharedMemory.Bandwidth)
	s.Tables = s.Tables.WithDefaults(s.Params)
	if dense := max(s.Params-s.Tables.Params, 0); len(s.Layers) == 0 {
		for i := range evenLayers {
			s.Layers = append(s.Layers, Layer{Params: (i+1)*dense/evenLayers - i*dense/evenLayers, Work: 1})
		}
	}
	return s
}

// A Prediction is the predicted time of a step, and its breakdown.
type Prediction struct {
	Peers      int           `json:"peers"`
	Step       time.Duration `json:"step_ns"`
	Even       time.Duration `json:"even_ns,omitempty"` // Step if samples were divided equally among unequal peers
	Compute    time.Duration `json:"compute_ns"`        // with the update, of the slowest peer
	Comm       time.Duration `json:"comm_ns"`           // time with an all-reduce in flight
	Hidden     time.Duration `json:"hidden_ns"`         // the part of Comm that overlaps the backward pass
	Exposed    time.Duration `json:"exposed_ns"`        // the rest
	Efficiency float64       `json:"efficiency"`        // throughput relative to the same peers without communication
	Speedup    float64       `json:"speedup"`           // over one peer
	Algorithm  string        `json:"algorithm"`         // of the largest bucket
	Buckets    int           `json:"buckets"`
	Wire       float64       `json:"wire_bytes"` // that a host sends in a step
	Limit      string        `json:"limit"`      // the bottleneck, in words

	latency float64 // seconds of Comm in which no bytes are transferred
}

// Predict returns the predicted step, or an *ErrSetup if s is invalid.
func (s Setup) Predict() (Prediction, error) {
	s = s.withDefaults()
	if err := s.validate(); err != nil {
		return Prediction{}, err
	}
	return s.predict(), nil
}

// Table returns predictions for 1, 2, 4, … peers, and last for s.Peers.
func (s Setup) Table() ([]Prediction, error) {
	s = s.withDefaults()
	if err := s.validate(); err != nil {
		return nil, err
	}
	var all []Prediction
	most := s.Peers
	for n := 1; n < most; n *= 2 {
		s.Peers = n
		all = append(all, s.predict())
	}
	s.Peers = most
	return append(all, s.predict()), nil
}

func (s Setup) predict() Prediction {
	share := 1.0
	if s.Constant {
		share = 1 / float64(s.Peers)
	}
	alone := s.Compute.Seconds()
	rounds := 1 / float64(s.Alone) // all-reduces per step
	together, last := s.speed()
	ideal := alone * share * float64(s.Peers) / together
	if !s.Even {
		last = together / float64(s.Peers)
	}
	compute := alone * share / last * slowest(s.Peers, s.Jitter*math.Sqrt(rounds))
	f := s.simulateBuckets(compute)
	f.end = compute + (f.end-compute)*rounds
	f.busy, f.bytes, f.wire = f.busy*rounds, f.bytes*rounds, f.wire*rounds
	update := s.Update.Seconds()
	step := max(f.end, compute) + update
	p := Prediction{
		Peers: s.Peers, Step: seconds(step), Compute: seconds(compute + update),
		Comm: seconds(f.busy), Exposed: seconds(max(0, f.end-compute)), Hidden: seconds(max(0, f.busy-max(0, f.end-compute))),
		Efficiency: (ideal + update) / step, Algorithm: f.algorithm, Buckets: f.buckets, Wire: f.wire, latency: max(0, f.busy-f.bytes),
	}
	p.Speedup = (alone + update) / step * float64(s.Peers)
	if s.Constant {
		p.Speedup = (alone + update) / step
		p.Efficiency = p.Speedup / together
	}
	if !s.Even && slices.Max(s.speeds()) > slices.Min(s.speeds()) {
		s.Even = true
		p.Even = s.predict().Step
	}
	p.Limit = s.bottleneck(p, compute)
	return p
}

// speeds returns the entries of Speeds that are in use, or 1 if there are none.
func (s Setup) speeds() []float64 {
	if len(s.Speeds) == 0 {
		return []float64{1}
	}
	return s.Speeds[:min(len(s.Speeds), s.Peers)]
}

// speed returns the sum of the peers' speeds, and the lowest speed.
func (s Setup) speed() (all, last float64) {
	speeds := s.speeds()
	for i := range s.Peers {
		all += speeds[i%len(speeds)]
	}
	return all, slices.Min(speeds)
}

// validate checks a Setup that has its defaults.
func (s Setup) validate() error {
	work := 0.0
	for _, l := range s.Layers {
		if l.Params < 0 || l.Work < 0 {
			return bad("a layer has %d parameters and work %v; neither may be negative", l.Params, l.Work)
		}
		work += l.Work
	}
	for _, v := range s.Speeds {
		if !(v >= 0.001 && v <= 1000) {
			return bad("a peer of speed %v, expected 0.001 to 1000", v)
		}
	}
	switch {
	case s.Peers < 1 || s.Peers > 1<<20:
		return bad("%d peers, expected 1 to %d", s.Peers, 1<<20)
	case s.Params < 1 || int64(s.Params) > 1<<42:
		return bad("%d parameters, expected 1 to %d", s.Params, int64(1<<42))
	case s.Compute <= 0 || s.Compute > 24*time.Hour:
		return bad("%v of computation in a step, expected more than 0 and at most 24h", s.Compute)
	case s.Update < 0:
		return bad("an update of %v, expected 0 or more", s.Update)
	case s.Cycle < 0:
		return bad("a cycle of %v, expected 0 or more", s.Cycle)
	case !(s.Forward > 0 && s.Forward < 1):
		return bad("a forward pass of %v of the computation, expected a share above 0 and below 1", s.Forward)
	case codecs[s.Codec].share == 0:
		return bad("codec %q cannot be predicted: how much zstd and others save depends on the gradients; choose one of %s", s.Codec,
			strings.Join(slices.Sorted(maps.Keys(codecs)), ", "))
	case s.Alone < 1:
		return bad("%d local steps, expected at least 1", s.Alone)
	case s.Width < 1 || s.Width > 8:
		return bad("a width of %d, expected 1 to 8 bytes: 2 for 16 bits, 4 for 32", s.Width)
	case s.First < 1 || s.Bucket < 1:
		return bad("a bucket of %d bytes, expected at least 1", min(s.First, s.Bucket))
	case !(s.Jitter >= 0 && s.Jitter <= 1):
		return bad("a jitter of %v, expected a share from 0 to 1, such as 0.05 or 5%%", s.Jitter)
	case !(work > 0):
		return bad("the total work of the layers must be more than 0")
	case s.Peers > s.Slots && !(s.Link.Bandwidth > 0):
		return bad("a bandwidth of %v bytes/s between hosts, expected more than 0", s.Link.Bandwidth)
	case s.Peers > s.Slots && s.Link.Latency < 0:
		return bad("a latency of %v between hosts, expected 0 or more", s.Link.Latency)
	}
	return s.Tables.validate(s.Params)
}

func seconds(x float64) time.Duration { return time.Duration(x * float64(time.Second)) }

// slowest returns the factor by which jitter lengthens the computation of the slowest of n peers. It
// estimates the maximum of n lognormal values, with Blom's approximation of the normal order statistic.
func slowest(n int, sigma float64) float64 {
	if n < 2 || sigma == 0 {
		return 1
	}
	q := (float64(n) - 0.375) / (float64(n) + 0.25)
	return math.Exp(sigma * math.Sqrt2 * math.Erfinv(2*q-1))
}
