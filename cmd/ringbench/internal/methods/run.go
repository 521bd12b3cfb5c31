package methods

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/ringbench/internal/sim"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"gorgonia.org/gorgonia"
	"gorgonia.org/tensor"
)

// The limits of a Study.
const (
	MaxPeers = 64
	MinText  = 8 * testSamples // bytes
)

// A Study gives each method the same cluster, the same first weights and the same time.
type Study struct {
	cluster *sim.Cluster
	model   plan.Setup
	passes  int
	seed    uint64

	task  *task
	batch int     // samples of a peer in a pass
	rate  float64 // the peak of the learning rate
}

// NewStudy returns a study that lasts as long as the given passes of the fastest peer. Messages are as large, and
// passes as long, as with model. The task is the text, or without one to classify random vectors.
func NewStudy(c *sim.Cluster, model plan.Setup, passes int, text string, seed uint64) *Study {
	s := &Study{cluster: c, model: model, passes: passes, seed: seed, batch: 16}
	if text == "" {
		s.task = teacherTask(128)
	} else {
		s.task = textTask(text)
	}
	s.rate = s.task.rate * math.Sqrt(min(float64(len(c.Peers))/8, 1))
	return s
}

// A Result is how a method has learned. Its Point is the last one of the curve.
type Result struct {
	Method  string `json:"method"`
	Options string `json:"options,omitempty"` // see Method
	Point
	Passes float64 `json:"passes"` // of all peers, whose gradients were used
	Curve  []Point `json:"curve"`
}

// A Point is a test of the model.
type Point struct {
	Seconds  float64 `json:"seconds"`
	Bytes    float64 `json:"bytes"` // that a peer has sent, on average
	Loss     float64 `json:"loss"`  // at most diverged
	Accuracy float64 `json:"accuracy"`
}

const (
	points   = 50
	diverged = 99
)

// Run trains by a method. Several may run at once.
func (s *Study) Run(ctx context.Context, m Method) (Result, error) {
	r := s.newRun(ctx)
	result, err := r.complete(m.method)
	result.Method, result.Options = m.Name, m.Options
	return result, err
}

// A run is one method's training.
type run struct {
	*Study
	*sim.Net
	ctx     context.Context
	rng     *rand.Rand // for times and choices
	draws   *rand.Rand // for samples
	pass    pass
	length  time.Duration
	bytes   float64 // of the model
	workers []*worker
	first   []float32 // the weights at the start
	central []float32 // the weights that are tested; nil: the mean of the workers'
	samples int       // that have been used

	cleanup func()
	err     error
}

// A worker is a peer, with a replica of its own for the methods that need one.
type worker struct {
	sim.Peer
	*replica
	rank  int
	dies  time.Duration
	steps int     // that it has made, where workers do not keep in step
	mass  float64 // see pushSum
}

func (s *Study) newRun(ctx context.Context) *run {
	r := &run{
		Study: s, Net: sim.NewNet(s.cluster), ctx: ctx, pass: pass{task: s.task}, cleanup: func() {},
		rng: rand.New(rand.NewPCG(s.seed, 'r')), draws: rand.New(rand.NewPCG(s.seed, 'd')),
		bytes: 4 * float64(s.model.Params),
	}
	r.first = s.task.initial(r.rng)
	for i, p := range s.cluster.Peers {
		r.length = min(cmp.Or(r.length, sim.Forever/2), sim.Seconds(float64(s.passes)*s.model.Compute.Seconds()/p.Speed))
		r.workers = append(r.workers, &worker{Peer: p, replica: r.newReplica(r.sgd(1)), rank: i, dies: p.Failure(0, r.rng), mass: 1})
	}
	return r
}

// complete trains until the time is over, and tests the model on the way.
func (r *run) complete(m method) (result Result, err error) {
	test := make([]int, testSamples)
	for i := range test {
		test[i] = r.task.sample(i)
	}
	m.train(r)
	for i := range time.Duration(points) {
		r.After(r.length/points*(i+1), func() {
			p := Point{Seconds: r.Now().Seconds(), Bytes: r.Sent / float64(len(r.workers))}
			if p.Loss, p.Accuracy = r.pass.run(r.tested(), nil, test); !(p.Loss < diverged) {
				p.Loss = diverged
			}
			result.Point, result.Curve = p, append(result.Curve, p)
		})
	}
	err = r.Net.Run(r.ctx, r.length)
	r.cleanup()
	result.Passes = float64(r.samples) / float64(r.batch)
	return result, cmp.Or(err, r.err)
}

func (r *run) tested() []float32 {
	if r.central != nil {
		return r.central
	}
	mean, ws := make([]float32, len(r.first)), r.live(r.workers)
	if len(ws) == 0 {
		ws = r.workers
	}
	for _, w := range ws {
		add(mean, 1/float64(len(ws)), w.weights)
	}
	return mean
}

// live returns those of the workers that have not died.
func (r *run) live(workers []*worker) []*worker {
	return slices.DeleteFunc(slices.Clone(workers), func(w *worker) bool { return w.dies <= r.Now() })
}

// together starts a process that calls step again and again with the live ones of some workers. After a death
// the others first wait until they have noticed it.
func (r *run) together(workers []*worker, step func(ws []*worker)) {
	r.Go(func() {
		for ws := r.live(workers); len(ws) > 0 && r.err == nil; workers, ws = ws, r.live(ws) {
			if len(ws) < len(workers) {
				r.Sleep(sim.Silence)
			}
			step(ws)
		}
	})
}

// apart starts a process for each worker, which calls step again and again while the worker lives.
func (r *run) apart(step func(w *worker)) {
	for _, w := range r.workers {
		r.together([]*worker{w}, func([]*worker) { step(w) })
	}
}

// draw returns the time of a worker's pass.
func (r *run) draw(w *worker) time.Duration { return w.Pass(r.model.Compute, r.rng) }

// slowest returns the time after which all workers have made a pass with equally many samples.
func (r *run) slowest(ws []*worker) (most time.Duration) {
	for _, w := range ws {
		most = max(most, r.draw(w))
	}
	return most
}

// balanced returns the time of some passes if each worker has samples in proportion to its speed.
func (r *run) balanced(ws []*worker, passes int) time.Duration {
	return r.Slowest(ranks(ws), r.model.Compute, passes, r.rng)
}

// gradient computes a replica's gradient, on the samples of some passes. It takes no simulated time.
func (r *run) gradient(of *replica, passes int) {
	samples := make([]int, passes*r.batch)
	for i := range samples {
		samples[i] = r.task.sample(testSamples + r.draws.IntN(r.task.samples-testSamples))
	}
	r.samples += len(samples)
	r.pass.run(of.weights, of.gradient, samples)
}

// move waits for a collective on a share of the model's bytes.
func (r *run) move(c sim.Collective, share float64) {
	r.Wait(func(done func()) { c(share*r.bytes, done) })
}

func ranks(ws []*worker) (all []int) {
	for _, w := range ws {
		all = append(all, w.rank)
	}
	return all
}

// A replica is a copy of the model, with its solver.
type replica struct {
	weights, gradient []float32
	solver            *solver.Solver
	tensors           [2]*tensor.Dense
}

func (r *run) newReplica(s *solver.Solver) *replica {
	m := &replica{weights: slices.Clone(r.first), gradient: make([]float32, len(r.first)), solver: s}
	m.tensors = [...]*tensor.Dense{tensor.New(tensor.WithBacking(m.weights)), tensor.New(tensor.WithBacking(m.gradient))}
	return m
}

// shared returns the replica that all peers have in common, and makes it the one that is tested.
func (r *run) shared(s *solver.Solver) *replica {
	m := r.newReplica(s)
	r.central = m.weights
	return m
}

func (m *replica) Name() string                  { return "weights" }
func (m *replica) Value() gorgonia.Value         { return m.tensors[0] }
func (m *replica) Grad() (gorgonia.Value, error) { return m.tensors[1], nil }

// update applies the gradient. The solver's only error is a model that has diverged, which its loss shows.
func (m *replica) update() { _ = m.solver.Step([]gorgonia.ValueGrad{m}) }

// schedule lets a learning rate rise to its peak in a twentieth of the run's time, and fall to 0 along a cosine.
func (r *run) schedule(peak float64) solver.Option {
	const parts = 1 << 20
	rate := solver.WarmUp(solver.Cosine(peak, 0, parts), parts/20)
	return solver.WithSchedule(func(int) float64 { return rate(int(parts * r.Now().Seconds() / r.length.Seconds())) })
}

// sgd returns SGD with momentum, at a multiple of the study's rate.
func (r *run) sgd(times float64) *solver.Solver {
	return solver.NewMomentum(r.schedule(times * r.rate))
}

// adam returns the AdamW of DiLoCo.
func (r *run) adam() *solver.Solver {
	return solver.NewAdamW(r.schedule(0.002), solver.WithBeta2(0.95), solver.WithWeightDecay(0.1), solver.WithClipNorm(1))
}
