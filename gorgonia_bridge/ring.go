package bridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand"
	"os"
	"runtime"
	"sync/atomic"
	"time"

	"gonum.org/v1/gonum/blas/gonum"
	"gorgonia.org/gorgonia"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/loop/adapter"
	"github.com/ringrun/ringrun/gorgonia_bridge/blas"
)

// A Ring makes an existing training loop data-parallel. The loop stays where it is, and cuts its own batches:
//
//	ring := bridge.MustJoin()
//	defer ring.Close()
//	size := ring.BatchSize(120) // build the graph for this many rows
//	vm := gorgonia.NewTapeMachine(g, ring.VM(params...))
//	solver := ring.Solver(gorgonia.NewAdamSolver())
//	for epoch := range ring.Epochs(10) {
//		for b := range ring.Batches(rows / size) {
//			… // fill the inputs with batch b, RunAll, solver.Step, Reset
//		}
//	}
//
// Without a launcher the program does what it did before. With peers, a step averages the gradients of consecutive
// batches that have 120 rows together, whichever peers come and go. A program that does not call BatchSize has one
// batch in a step for each initial peer. The methods of a Ring are for the goroutine that trains.
type Ring struct {
	ringOptions
	config elastic.Config

	// ctx is stored because neither Gorgonia's Step nor a range statement can pass one.
	ctx context.Context

	// isAlone is set without a launcher; see ring_alone.go.
	isAlone bool
	// plain is set if ringbench report times the program alone; see ring_plain.go.
	plain *plainRun
	// exits is set by MustJoin.
	exits bool

	// These fields are set by connect.
	group         *elastic.Group
	guide         elastic.Guide
	leave         func(error) error
	deliverSignal func() (handled bool)

	admission admission
	state     ringState
	loops     loops
	metrics   map[string]*metric
	random    *rand.Rand
	source    fastSource
	warned    map[string]bool

	// outlook is this peer's answer to newcomers, or nil.
	outlook atomic.Pointer[outlook]
	// rows is the argument of the first call of BatchSize, or 0.
	rows int
	// firstMachines has the arguments of VM until the first call of Batches.
	firstMachines []gorgonia.Nodes

	// epochLoops counts the loops over Epochs, and epoch belongs to the one in progress.
	epochLoops int
	epoch      *epoch
	// calls counts the calls of Batches, and call is the one in progress.
	calls int
	call  *call
	// isBehind is set while the program runs through calls that the run has finished already.
	isBehind bool
	// hasSkippedCall is set after the first of them, and asksIfCurrent by Current and Save.
	hasSkippedCall, asksIfCurrent bool
	// batchesAlone counts the batches of a program without a launcher.
	batchesAlone uint64

	// err is the result of the run, once hasEnded is set.
	err      error
	hasEnded bool
}

// A RingOption changes how a Ring works.
type RingOption func(*ringOptions)

type ringOptions struct {
	perStep      *int
	randomInputs bool
	seed         int64
}

// PerStep sets how many consecutive batches a step averages, with any number of peers and also without a launcher. The
// default is the number of peers with which the run begins. Peers beyond that number have no batch.
//
// With [Ring.BatchSize] it leaves room for peers that join later: the batch is divided as for this many peers.
func PerStep(batches int) RingOption {
	return func(o *ringOptions) { o.perStep = &batches }
}

// RandomInputs declares that the peers may compute different inputs for the same batch, for example with random noise.
// Otherwise that is an error, since it usually means that they number their words or split their data differently.
func RandomInputs() RingOption {
	return func(o *ringOptions) { o.randomInputs = true }
}

// Seed selects the numbers that [Ring.Rand] generates. It must be the same on all peers. The default is 0.
func Seed(seed int64) RingOption {
	return func(o *ringOptions) { o.seed = seed }
}

// MustJoin is [JoinRing] for a main function. After any error, also a later one, it prints the error and exits with
// status 1. On Ctrl-C the peers finish their step, write a checkpoint if the run has any, and exit inside the loop, so
// that no later code mistakes the weights for final. The program's own handler gets the signal just before that exit.
func MustJoin(opts ...RingOption) *Ring {
	r, err := JoinRing(context.Background(), opts...)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	r.exits = true
	return r
}

// JoinRing returns a Ring for the run that the launcher describes. It connects to the other peers in the first call of
// [Ring.BatchSize], [Ring.Epochs] or [Ring.Batches]. After an error, the loops yield nothing more, and [Ring.Close]
// returns that error.
//
// Under a launcher it replaces Gorgonia's default BLAS by the faster one of package blas, which rounds differently.
func JoinRing(ctx context.Context, opts ...RingOption) (*Ring, error) {
	config, err := elastic.FromEnv()
	if err != nil {
		return nil, err
	}
	r, err := newRing(ctx, config, opts...)
	if err != nil {
		return nil, err
	}

	if _, isDefault := gorgonia.WhichBLAS().(gonum.Implementation); isDefault && !r.isAlone {
		gorgonia.Use(blas.Implementation{})
	}
	return r, nil
}

func newRing(ctx context.Context, config elastic.Config, opts ...RingOption) (*Ring, error) {
	config.CheckpointPerTraining = true
	r := &Ring{ctx: ctx, config: config, metrics: map[string]*metric{}, warned: map[string]bool{}}
	r.loops.calls = map[string]int{}
	for _, opt := range opts {
		opt(&r.ringOptions)
	}

	r.state.PerStep = max(config.Size, 1)
	if r.perStep != nil {
		r.state.PerStep = *r.perStep
	}
	if r.state.PerStep < 1 {
		return nil, fmt.Errorf("bridge: PerStep(%d): a step needs at least one batch", r.state.PerStep)
	}

	r.isAlone = r.state.PerStep == 1 && !needsGroup(config)
	r.becomePlain()
	r.becomeTrialAlone()
	r.random = rand.New(watchedSource{&r.source, r})
	r.reseed(betweenCalls)
	return r, nil
}

// Batches replaces "for b := 0; b < n; b++". It yields this peer's part of the numbers from 0 to n-1. All peers must
// make the same calls of Batches, and the body must compute its inputs from b and the program's epoch alone.
//
// The body can run more than once for a batch. Each call begins with a probe: a run of the body whose gradients are
// discarded, and which shows the solvers, weights and inputs. A step that loses a peer is repeated. So totals that the
// body adds up are only a sample; [Ring.Sum] gives exact ones.
//
// All batches of a call must make the same calls of Step, or none. A break ends the call on all peers, after the
// current step.
//
// A newcomer or a resumed run that does not use [Ring.Epochs] passes through the calls that the run has finished, which
// consist only of the probe. So its own epoch counter, schedules and seeded shuffles catch up; see [Ring.Current].
//
// With ringrun -local K, Step applies the mean gradient of this peer's batches alone, and the peers combine their weights
// after a round of K steps. The body must then have one Step. Inside it the weights, the solver and the statistics of
// batch norm are this peer's own, while [Ring.Metric] and [Ring.Save] have the result of the last round. A call ends
// with a round, so after it all peers have one model. A break reaches the other peers at the end of the round,
// and a round that loses a peer is repeated.
func (r *Ring) Batches(n int) iter.Seq[int] {
	_, file, line, _ := runtime.Caller(1)

	return func(yield func(int) bool) {
		switch {
		case r.hasEnded && r.err == nil:
			r.fail(errors.New("bridge: Batches was called after Close: close the Ring after the last training"))
		case r.hasEnded, n <= 0:
		case r.isAlone:
			r.fail(r.runAlone(n, yield))
		case r.call != nil:
			r.fail(errors.New("bridge: Batches was called inside another loop over Batches: use it only for the innermost training loop"))
		case r.wholeSteps(n) == 0:
			r.warnOfProgram("Batches(%d) trains nothing, since a step has %d batches: pass the number of rows, divided by the result of BatchSize", n, r.state.PerStep)
		default:
			batches := r.wholeSteps(n)
			c := &call{ring: r, site: fmt.Sprint(file, ":", line), batches: batches, leftOver: n - batches, yield: yield}
			r.fail(c.run())
		}
	}
}

// Current reports whether the weights belong to this place in the program. It is false after a call of Batches that
// the run had finished before, during a probe, and after an error. Evaluate the model, and decide to stop early, only
// when it is true. With -local do so between the calls, since inside the loop each peer has its own weights.
func (r *Ring) Current() bool {
	r.asksIfCurrent = r.asksIfCurrent || r.call == nil
	return r.isCurrent()
}

func (r *Ring) isCurrent() bool {
	isProbing := r.call != nil && r.call.step == nil
	return r.err == nil && !r.isBehind && !isProbing
}

// Rand returns a generator that gives the same numbers on all peers, in every run and without a launcher. Inside the
// loop over Batches they depend on the call and the batch, and outside on the number of calls so far.
func (r *Ring) Rand() *rand.Rand { return r.random }

// Keep adds a variable to the state that checkpoints store and newcomers receive, such as the best loss so far. It
// accepts the types that [Bridge.KeepValue] does. The program may change the variable only between calls of Batches;
// at the start of each call all peers get the value of one. A later Keep with the same name replaces the earlier one.
func (r *Ring) Keep(name string, what any) {
	value, err := adapter.StateOf(what)
	if err != nil {
		r.fail(fmt.Errorf("bridge: Keep(%q): %w", name, err))
		return
	}
	r.state.variables.register(name, value)
}

// Group returns the group of peers, or nil if this peer could not connect. It is for Steps, Rank, Size and Observe,
// which have their values from the first step on. Do not train or save with it. Call it before Close: without a
// launcher there is no group until the first call. With -local, Steps counts rounds, and OwnSteps their local steps.
func (r *Ring) Group() *elastic.Group {
	if !r.hasEnded {
		r.fail(r.connect())
	}
	return r.group
}

// Close ends the run together with the other peers. It returns the first error of the Ring. If this peer was stopped
// before the end, that is [elastic.ErrDrained] or [elastic.ErrOver]. When Close is deferred, a panic fails the run.
func (r *Ring) Close() error {
	if r.isAlone {
		r.end(nil)
		return r.err
	}
	if cause := recover(); cause != nil {
		r.exits = false
		r.end(fmt.Errorf("bridge: the program has panicked: %v", cause))
		panic(cause)
	}

	switch {
	case r.call != nil:
		r.end(errors.New("bridge: Close was called inside a loop over Batches: leave the loop first"))
	case r.isBehind:
		r.end(errNeverCurrent)
	default:
		r.end(nil)
	}
	return r.err
}

// connect starts this peer. That happens as late as possible, because it ends the effect of rand.Seed.
func (r *Ring) connect() error {
	if r.group != nil {
		return nil
	}

	// Such peers may each have their own data, whose weight must not depend on their speed.
	if r.randomInputs && r.rows == 0 && cmp.Or(r.config.Shares, "auto") == "auto" {
		r.config.Shares = "even"
	}
	ctx, group, leave, err := adapter.Join(r.ctx, r.config)
	if err != nil {
		return err
	}

	r.ctx = ctx
	r.group = group
	r.leave = leave
	if r.isAlone {
		r.setStateAlone()
		return r.countAlone()
	}

	r.deliverSignal = elastic.DeferSignals(group)
	r.guide = elastic.GuideOf(group)
	r.guide.CountBatches()
	r.guide.FollowCalls(r.state.position)
	if r.takesLocalSteps() {
		r.guide.ChooseRounds()
	}
	r.offerOutlook()
	r.endSeed()
	return nil
}

func (r *Ring) takesLocalSteps() bool {
	return r.config.Local > 1 || r.config.Local == elastic.AutoLocal
}

// enter joins the group under the identity in r.admission, and gets its state.
func (r *Ring) enter() error {
	a := &r.admission
	r.group.SetState(&r.state)
	r.group.SetCheck(elastic.Check{Reduced: func() []elastic.Sum { return r.call.step.hashes }})
	r.group.SetDigest(a.identity.Digest, compareDigests)

	a.hasEntered = true
	return r.guide.Enter(r.ctx, elastic.Samples{Count: a.identity.Batches, Batch: 1, Shard: 1})
}

// A refusal is a mistake in the program, which a replacement of this worker would repeat.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func refuse(format string, args ...any) error {
	return refusal{fmt.Errorf("bridge: "+format, args...)}
}

// fail ends the run of this peer, unless err is nil.
func (r *Ring) fail(err error) {
	if err != nil {
		r.end(err)
	}
}

// handlerTime is how long the program's own signal handler has, after the last checkpoint, until the process exits.
// A handler for SIGTERM alone cannot be detected, and has only shortHandlerTime.
const (
	handlerTime      = 10 * time.Second
	shortHandlerTime = 200 * time.Millisecond
)

// end leaves the group, and records the result. Under MustJoin it returns only if the run has finished.
func (r *Ring) end(err error) {
	hasHandler := false
	if !r.hasEnded && r.group != nil {
		err = r.disconnect(err)
		hasHandler = !r.isAlone && r.deliverSignal()
	}
	r.hasEnded = true
	r.err = cmp.Or(r.err, err)
	if r.err == nil || !r.exits {
		return
	}

	if hasHandler {
		time.Sleep(handlerTime)
	} else if errors.Is(r.err, elastic.ErrDrained) {
		time.Sleep(shortHandlerTime)
	}

	// A launcher knows that a drained worker has not finished. Any other parent can learn that only from the status.
	isReported := errors.Is(r.err, elastic.ErrDrained) && r.config.Report != nil && !r.config.DrainFails
	if isReported || errors.Is(r.err, elastic.ErrOver) {
		os.Exit(0)
	}
	fmt.Fprintln(os.Stderr, r.err)
	os.Exit(1)
}

// disconnect leaves the group, and returns the result of the run.
func (r *Ring) disconnect(err error) error {
	guide := elastic.GuideOf(r.group)
	if errors.As(err, new(refusal)) {
		err = guide.Failure(err, false, true)
	}

	err = cmp.Or(r.leave(err), err)
	if err == nil && guide.LeftAlone() {
		return errors.New("bridge: this program has ended while other peers are still training, so its weights are not the final ones: " +
			"all peers must make the same calls of Batches; to stop early, decide by the result of Ring.Sum")
	}
	return err
}

// warnOnce logs a warning, unless one with the same format was logged before.
func (r *Ring) warnOnce(format string, args ...any) {
	if !r.warned[format] {
		r.warned[format] = true
		r.group.Warn("bridge: " + fmt.Sprintf(format, args...))
	}
}

// warnOfProgram is warnOnce for what all peers find alike. Only the founder logs it.
func (r *Ring) warnOfProgram(format string, args ...any) {
	if r.config.Membership.Found {
		r.warnOnce(format, args...)
	}
}
