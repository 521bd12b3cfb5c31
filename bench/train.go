package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/allreduce"
)

// A Training emulates data-parallel training of a model. It replaces computation by sleeping: once for the
// forward pass, and per layer, in proportion to its work, for the backward pass. The gradients are real memory
// and are really all-reduced, each bucket as soon as the backward pass has finished its layers. Like an
// accelerator, sleeping leaves the CPUs to the communication, so many peers fit on few CPUs.
//
// Gradients live in the buckets, so nothing is copied. A step ends when all buckets are reduced; there is no
// parameter update.
type Training struct {
	Transport   string // only labels the results; the Comm determines the transport
	Codec       string
	Model       string
	Compute     time.Duration // of one step; default: the model's. A third of it is the forward pass
	Scale       float64       // factor for the size of the gradients; default 1
	FirstBytes  int           // of the first bucket; default 1 MiB
	BucketBytes int           // of the others; default 25 MiB
	Steps       int           // per round; default 5
	Rounds      int           // default 3
}

func (t Training) withDefaults(m Model) Training {
	t.Compute = cmp.Or(t.Compute, m.Compute)
	t.Scale = cmp.Or(t.Scale, 1)
	t.FirstBytes = cmp.Or(t.FirstBytes, 1<<20)
	t.BucketBytes = cmp.Or(t.BucketBytes, 25<<20)
	t.Steps = cmp.Or(t.Steps, 5)
	t.Rounds = cmp.Or(t.Rounds, 3)
	return t
}

// training is a Training in progress on one peer.
type training struct {
	Training
	c        Comm
	say      func(format string, args ...any)
	forward  time.Duration   // duration of the forward pass
	backward []time.Duration // when each layer finishes, from the start of the backward pass
	launch   [][]bucket      // the buckets to start after each layer of the backward pass

	comm, exposed []time.Duration // per step
}

// Run executes this peer's part of the training; see Job.Run.
func (t Training) Run(ctx context.Context, c Comm, report func(Result), progress func(string)) error {
	m, err := LookupModel(t.Model)
	if err != nil {
		return fmt.Errorf("bench: %w", err)
	}
	w := &training{Training: t.withDefaults(m), c: c}
	w.build(m.Scaled(w.Scale))
	w.say = func(format string, args ...any) {
		if c.Rank() == 0 {
			progress(fmt.Sprintf("%s, %d peers: ", t.Model, c.Size()) + fmt.Sprintf(format, args...))
		}
	}
	w.say("checking a step")
	wrong, err := w.check(ctx)
	if err != nil {
		return err
	}
	sum, err := w.rounds(ctx)
	if err != nil {
		return err
	}
	if c.Rank() == 0 {
		r := w.result(wrong, sum)
		report(Result{Step: &r})
	}
	return nil
}

// rounds trains one step to warm up, and then measures.
func (t *training) rounds(ctx context.Context) (measured, error) {
	if _, err := t.steps(ctx, 1); err != nil {
		return measured{}, err
	}
	t.comm, t.exposed = nil, nil
	var sum measured
	for r := range t.Rounds {
		t.say("round %d of %d, %d steps of %v", r+1, t.Rounds, t.Steps, t.Compute)
		m, err := round(ctx, t.c, func() ([]time.Duration, error) { return t.steps(ctx, t.Steps) })
		if err != nil {
			return measured{}, err
		}
		sum.add(m)
	}
	return sum, nil
}

// A bucket holds gradients that are all-reduced together.
type bucket []float32

// build plans the buckets in backward order: each takes gradients as long as they
// fit, and at least one.
func (t *training) build(m Model) {
	var order []int
	t.forward = t.Compute / 3
	order, t.backward = m.backward(t.Compute - t.forward)
	t.launch = make([][]bucket, len(order))
	limit, n, last := t.FirstBytes, 0, 0
	cut := func() { t.launch[last] = append(t.launch[last], make(bucket, n)) }
	for at, i := range order {
		for _, x := range m.Layers[i].Tensors {
			if n > 0 && 4*(n+x.Len) > limit {
				cut()
				limit, n = t.BucketBytes, 0
			}
			n, last = n+x.Len, at
		}
	}
	cut()
}

// buckets returns all buckets in the order in which they are started.
func (t *training) buckets() []bucket { return slices.Concat(t.launch...) }

// check reduces all buckets once and counts the wrong elements on all peers. It then fills the
// buckets with the same gradient-like values on every peer, which later averaging leaves unchanged.
func (t *training) check(ctx context.Context) (int, error) {
	rank, size, wrong := t.c.Rank(), t.c.Size(), 0
	limit := tolerance(allreduce.Float32, allreduce.Mean, t.Codec, size)
	mean := func(i int) (want, scale float64) { return expected(allreduce.Float32, allreduce.Mean, size, i) }
	for _, b := range t.buckets() {
		m := numbers[float32](allreduce.Of(b))
		m.fill(allreduce.Mean, rank, size, len(b))
		if err := t.c.AllReduce(ctx, allreduce.Of(b), allreduce.Mean); err != nil {
			return 0, err
		}
		wrong += m.differ(0, len(b), limit, mean)
		m.draw(allreduce.Mean, 0, size, len(b))
	}
	table, err := exchange(ctx, t.c, float64(wrong))
	if err != nil {
		return 0, err
	}
	return int(column(table, 0)), nil
}

// steps trains n steps and returns their durations.
func (t *training) steps(ctx context.Context, n int) ([]time.Duration, error) {
	var times []time.Duration
	last := time.Now()
	for range n {
		if err := t.step(ctx, last); err != nil {
			return nil, err
		}
		now := time.Now()
		times = append(times, now.Sub(last))
		last = now
	}
	return times, nil
}

// A flight is the all-reduce of a bucket, with its times from the start of the step.
type flight struct {
	span
	work *allreduce.Work
}

// step emulates one step that began at start. Layers finish at fixed offsets from start, so
// oversleeping does not accumulate.
func (t *training) step(ctx context.Context, start time.Time) error {
	var flights []*flight
	var ended sync.WaitGroup
	for i, at := range t.backward {
		if err := sleepUntil(ctx, start.Add(t.forward+at)); err != nil {
			return errors.Join(err, waitAll(ctx, flights, &ended))
		}
		for _, b := range t.launch[i] {
			f := &flight{span: span{from: time.Since(start)}, work: t.c.Start(allreduce.Of(b), allreduce.Mean)}
			flights = append(flights, f)
			ended.Go(func() {
				<-f.work.Done()
				f.to = time.Since(start)
			})
		}
	}
	computed := time.Since(start)
	if err := waitAll(ctx, flights, &ended); err != nil {
		return err
	}
	t.account(flights, computed)
	return nil
}

// waitAll waits for all flights, also after an error.
func waitAll(ctx context.Context, flights []*flight, ended *sync.WaitGroup) error {
	var first error
	for _, f := range flights {
		if err := f.work.Wait(ctx); err != nil && first == nil {
			first = err
		}
	}
	ended.Wait()
	return first
}

// account records the step's communication time, and the part of it after the backward pass.
func (t *training) account(flights []*flight, computed time.Duration) {
	var spans []span
	end := computed
	for _, f := range flights {
		spans = append(spans, f.span)
		end = max(end, f.to)
	}
	t.comm = append(t.comm, covered(spans))
	t.exposed = append(t.exposed, end-computed)
}

func sleepUntil(ctx context.Context, at time.Time) error {
	d := time.Until(at)
	if d <= 0 {
		return ctx.Err()
	}
	return pause(ctx, d)
}

func (t *training) result(wrong int, m measured) StepResult {
	params, buckets := 0, t.buckets()
	for _, b := range buckets {
		params += len(b)
	}
	sp, comm := spreadOf(m.times), quantile(t.comm, 0.5)
	gb, steps := float64(4*params)/1e9, float64(t.Steps*t.Rounds)
	return StepResult{
		Model:     t.Model,
		Size:      t.c.Size(),
		Transport: t.Transport,
		Codec:     t.Codec,
		Params:    params,
		Bytes:     4 * params,
		Buckets:   len(buckets),
		ComputeMS: millis(t.Compute),
		StepMS:    millis(sp.Median), StepLow: millis(sp.Low), StepHigh: millis(sp.High),
		CommMS:    millis(comm),
		ExposedMS: millis(quantile(t.exposed, 0.5)),
		BusGBps:   BusFactor(t.c.Size()) * rate(gb, comm),
		CPUPerGB:  ratio(m.cpu, gb*steps),
		Foreign:   ratio(m.foreign, m.wall),
		Steps:     t.Steps, Rounds: t.Rounds,
		Errors: wrong,
		OK:     wrong == 0,
	}.WithBase(nil)
}
