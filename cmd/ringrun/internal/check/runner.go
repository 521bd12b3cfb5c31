package check

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/check/compare"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/event"
)

// errTrainsAgain ends a stopped program that begins its next training. Its checkpoint has been written by then.
var errTrainsAgain = errors.New("the stopped program trains again")

// A runner carries out one plan.
type runner struct {
	*checker
	*run
	dir string

	began   time.Time // the end of the first step
	epochs  int
	entries int

	// isStopping is set from one of the stops until the launcher has ended.
	isStopping bool

	// paused are the peers that have computed their parts of the step with the kill.
	paused []*visit

	// lacksPeer is set if a peer trains without the other, whose exit will give the cause. hasLeaver is set after an exit
	// with status 0.
	lacksPeer, hasLeaver bool
}

// execute runs the program in a fresh scratch folder.
func (c *checker) execute(ctx context.Context, p plan) *run {
	r := &runner{checker: c, run: &run{plan: p, trainings: map[int]int{}, sets: map[string]bool{}}, dir: filepath.Join(c.space.Dir(), "run")}
	r.Starts = map[int]compare.Snapshot{}
	if r.err = context.Cause(ctx); r.err == nil {
		c.progress.begin(p.title())
		r.err = r.launchAll(ctx)
	}
	return r.run
}

func (r *runner) launchAll(ctx context.Context) error {
	if err := r.prepareFolders(ctx); err != nil {
		return err
	}

	for i := 0; ; i++ {
		if err := r.launch(ctx, i); err != nil {
			return err
		}

		written, err := readFiles(ctx, r.space)
		if err != nil {
			return err
		}
		if r.isCut || !r.isStopping {
			r.files = written
			r.signs = map[string]bool{}
			for _, name := range []string{autocastSign, microBatchesSign, dropoutSign, batchNormSign} {
				r.signs[name] = r.hasSign(name)
			}
			return nil
		}
		r.filesAtStops = append(r.filesAtStops, written)
	}
}

func (r *runner) prepareFolders(ctx context.Context) error {
	needed := r.dir
	if len(r.stops) > 0 {
		needed = filepath.Join(r.dir, "checkpoints")
	}
	return errors.Join(r.space.Reset(ctx), os.RemoveAll(r.dir), os.MkdirAll(needed, 0o700))
}

// launch runs a launcher to its end. number counts the earlier ones of this run.
func (r *runner) launch(ctx context.Context, number int) error {
	// These seeds are far from those that scripts choose.
	j := job{Workers: r.peers, Accumulate: r.accumulate, Dir: r.dir, Variant: r.variant, FirstSeed: 7_000_000 + 10*number}
	if r.kill > 0 {
		j.Restarts = 1
	}
	if r.isSimplified {
		j.Variant += " " + simplified
	}
	p, err := startProcess(r.space, r.command, j)
	if err != nil {
		return err
	}

	r.isStopping = false
	err = r.follow(ctx, p)
	if errors.Is(err, errTrainsAgain) {
		err = nil
	}
	if exit := p.end(); err == nil && exit != nil && !r.isStopping && !r.isCut {
		err = fmt.Errorf("the launcher has failed (%w)", exit)
	}
	r.output = p.output.lines()
	r.notes = append(r.notes, p.output.notes...)
	r.printed = append(r.printed, p.output.printed...)
	return err
}

// follow answers the peers until the launcher ends, the run is cut, or it has gone wrong.
func (r *runner) follow(ctx context.Context, p *process) (err error) {
	patience := max(leastPatience, patienceFactor*r.longestSilence)
	for err == nil && !r.isAtCut() {
		var stuck <-chan time.Time
		if r.reference != nil {
			stuck = time.After(patience)
		}

		waiting := time.Now()
		select {
		case v := <-p.visits:
			if v.Point == atComputed {
				r.killWhenPaused(v, p)
			} else {
				err = r.answer(v)
			}
		case n, isOpen := <-p.news:
			if !isOpen {
				return nil
			}
			err = r.hear(n)
		case <-stuck:
			err = fmt.Errorf("the run has stood still for %v after step %d", console.Round(patience), len(r.Steps))
		case <-ctx.Done():
			err = context.Cause(ctx)
		}

		if err == nil && r.lacksPeer && r.hasLeaver {
			err = failure("its program has ended while the other peer trains on")
		}
		if r.reference == nil {
			r.longestSilence = max(r.longestSilence, time.Since(waiting))
		}
	}
	return err
}

// isAtCut reports whether all peers have made the last step that is compared. They are then killed where they wait.
func (r *runner) isAtCut() bool {
	steps := len(r.Steps)
	return r.isCut && (steps == 0 || len(r.Steps[steps-1]) == r.peers)
}

// hear handles a message of the launcher.
func (r *runner) hear(n news) error {
	switch {
	case n.Kind == event.Fixed || n.Kind == event.Resizable:
		return errFixedRanks
	case n.Kind == event.Listening && !r.hasSign(announcement):
		return errOtherRelease
	case n.Kind == event.Listening:
	case n.Failure == "":
		r.hasLeaver = true
	case n.Worker == 0 && len(r.paused) == r.peers:
		// Under a wrapper the killed peer may outlive its worker for a moment, and must not finish the step.
		for _, v := range r.paused {
			if !v.IsFounder {
				v.answer <- order{Peers: r.peers}
			}
		}
	case n.LacksMemory:
		return errors.New("a worker was killed for lack of memory")
	case !r.isStopping: // many programs end with an error when they are stopped
		return failure(n.Failure)
	}
	return nil
}

// hasSign reports whether a worker has created a file of this name for the check.
func (r *runner) hasSign(name string) bool {
	_, err := os.Stat(filepath.Join(r.dir, name))
	return err == nil
}

// answer records a report, and sends its order.
func (r *runner) answer(v *visit) error {
	if v.err != nil {
		return v.err
	}

	if _, isKnown := r.trainings[v.Training]; !isKnown {
		if r.isStopping {
			return errTrainsAgain
		}
		r.trainings[v.Training] = len(r.Steps)
	}
	step := r.trainings[v.Training] + v.Steps

	// These reports get no answer, because the run is about to end.
	if v.Peers != r.peers {
		r.lacksPeer = true
		return nil
	}

	if err := r.record(step, v); err != nil {
		return err
	}
	o := order{Pause: step+1 == r.kill && len(r.paused) < r.peers}
	if r.reference != nil {
		o.Replacements = r.tape.replacements(step, v, r.nudges)
	} else if err := r.tape.record(step, v); err != nil {
		return err
	}

	if v.Point == atStepped {
		r.isCut = r.isLongEnough()
		r.isStopping = r.isStopping || slices.Contains(r.stops, step)
		o.Stop = r.isStopping
	}
	if !r.isCut {
		v.answer <- o
	}
	return nil
}

func (r *runner) record(step int, v *visit) error {
	if r.first == nil {
		r.first = v
	}
	r.sets[v.Set] = true
	if len(r.Steps) > 0 {
		r.entries += v.snapshot.Share(r.Steps[len(r.Steps)-1][0])
	}

	switch {
	case v.Point == atStart:
		r.Starts[step] = v.snapshot
	case step == r.kill && len(r.paused) < r.peers:
		return fmt.Errorf("step %d has ended before its kill", step)
	case step == len(r.Steps)+1:
		r.addStep(v)
	case step == len(r.Steps) && len(r.Steps[step-1]) < r.peers:
		r.Steps[step-1] = append(r.Steps[step-1], v.snapshot)
	default:
		return fmt.Errorf("step %d has followed step %d", step, len(r.Steps))
	}
	return nil
}

func (r *runner) addStep(v *visit) {
	r.Steps = append(r.Steps, []compare.Snapshot{v.snapshot})
	step := len(r.Steps)
	if step == 1 {
		r.began = time.Now()
	}
	if step == 1 && r.reference != nil && len(r.reference.files) > 0 {
		time.Sleep(r.delay) // no event is awaited: the program is to see time pass
	}
	if v.Epochs > r.epochs {
		r.epochEnds = append(r.epochEnds, step)
	}
	r.epochs = v.Epochs
	r.progress.step(step)
}

// killWhenPaused kills the first peer once all have computed their parts. The others get their orders after that death.
func (r *runner) killWhenPaused(v *visit, p *process) {
	r.paused = append(r.paused, v)
	if len(r.paused) == r.peers {
		p.killFirst()
	}
}
