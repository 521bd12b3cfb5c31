package chaos

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// A Player applies faults to a group in order, each at its time, and undoes those that have a duration.
// The faults come from Parse, or from a Random, which is the second half of this file.
type Player struct {
	Stage Stage
	Say   func(format string, args ...any) // prints a line for each fault

	undoing sync.WaitGroup
}

// A Stage is the group that faults are applied to. If a fault cannot be applied, say because its peer is
// gone, Do returns an error, and the Player continues with the next.
type Stage interface {
	// Await blocks until the given number of steps is committed.
	Await(ctx context.Context, step uint64) error
	// Do starts a fault. For a fault with a duration it returns undo, which ends it; otherwise nil.
	Do(f Fault) (undo func() error, err error)
}

// Play applies the faults in order. It returns when all have ended or ctx has; in either case all
// faults with a duration have been undone.
func (p *Player) Play(ctx context.Context, faults []Fault) error {
	defer p.undoing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, f := range faults {
		if err := p.One(ctx, f); err != nil {
			return err
		}
	}
	p.undoing.Wait()
	return nil
}

// One waits until a fault is due, and starts it. It returns only errors of ctx and of Stage.Await.
func (p *Player) One(ctx context.Context, f Fault) error {
	if err := sleep(ctx, f.After); err != nil {
		return err
	}
	if f.Step > 0 {
		if err := p.Stage.Await(ctx, f.Step); err != nil {
			return fmt.Errorf("chaos: waiting to %s: %w", f, err)
		}
	}
	if f.Kind == Wait {
		return sleep(ctx, f.For)
	}
	p.Say("%s", f)
	undo, err := p.Stage.Do(f)
	if err != nil {
		p.Say("%s: %v", f, err)
	}
	if undo == nil {
		return nil
	}
	p.undoing.Go(func() {
		_ = sleep(ctx, f.For) // undo early if ctx ends
		p.Say("over: %s", f)
		if err := undo(); err != nil {
			p.Say("%s is over: %v", f, err)
		}
	})
	return nil
}

// Wait blocks until all started faults have been undone.
func (p *Player) Wait() { p.undoing.Wait() }

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return ctx.Err()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// A Random generates faults that a group must survive: some peer with the state is always left. It
// remembers which peers it has stopped, and until when the network is cut.
type Random struct {
	Rng     *rand.Rand
	Allowed []Kind        // default: all but misfit and wait
	Least   int           // peers to leave untouched; default 2
	Most    int           // the most workers at a time; default 6
	Pause   time.Duration // longest time between two faults; default 500 ms
	Last    time.Duration // longest time that a fault lasts; default 2 s

	stopped map[int]time.Time // until when
	cutTill time.Time
}

// recovery is how long after a cut no peer is killed: if the side that kept training dies, the state is lost.
const recovery = 3 * time.Second

func (r *Random) defaults() {
	if len(r.Allowed) == 0 {
		r.Allowed = []Kind{Kill, Stop, Join, Drain, Cut, Slow}
	}
	r.Least, r.Most = cmp.Or(r.Least, 2), cmp.Or(r.Most, 6)
	r.Pause, r.Last = cmp.Or(r.Pause, 500*time.Millisecond), cmp.Or(r.Last, 2*time.Second)
	if r.stopped == nil {
		r.stopped = map[int]time.Time{}
	}
}

// Next generates a fault. view lists the peers of the current view; living counts all workers.
func (r *Random) Next(view []int, living int, now time.Time) Fault {
	r.defaults()
	view = slices.DeleteFunc(slices.Clone(view), func(p int) bool { return now.Before(r.stopped[p]) })
	after := time.Duration(r.Rng.Int64N(int64(r.Pause)) + 1).Round(time.Millisecond)
	some := slices.DeleteFunc(slices.Clone(r.Allowed), func(k Kind) bool { return !r.fits(k, view, living, now) })
	worse := slices.ContainsFunc(some, func(k Kind) bool { return k != Slow })
	if len(some) == 0 || r.Rng.IntN(3) > 0 && !worse {
		return Fault{Kind: Wait, For: max(after, 50*time.Millisecond)}
	}
	for {
		f := Fault{Kind: r.Allowed[r.Rng.IntN(len(r.Allowed))], After: after}
		if f.Kind == Slow && r.Rng.IntN(2) > 0 && worse || !slices.Contains(some, f.Kind) {
			continue
		}
		r.choose(&f, view, now)
		return f
	}
}

func (r *Random) fits(k Kind, view []int, living int, now time.Time) bool {
	calm := now.After(r.cutTill)
	switch k {
	case Kill, Drain, Stop:
		return calm && len(view) > r.Least
	case Join, Misfit:
		return living < r.Most
	case Cut:
		return calm && len(view) > 1 && !slices.ContainsFunc(slices.Collect(maps.Values(r.stopped)), now.Before)
	case Slow:
		return len(view) > 0
	}
	return false
}

// choose sets the peers of a fault, and how long it lasts.
func (r *Random) choose(f *Fault, view []int, now time.Time) {
	if len(view) > 0 {
		f.Peer = view[r.Rng.IntN(len(view))]
	}
	lasts := time.Duration(r.Rng.Int64N(int64(r.Last))+1).Round(time.Millisecond) + time.Millisecond
	switch f.Kind {
	case Join, Misfit:
		f.Peer, f.Count = 0, 1
		if r.Rng.IntN(2) > 0 {
			f.Loads = lasts
		}
	case Stop:
		f.For = lasts
		r.stopped[f.Peer] = now.Add(f.After + lasts)
	case Slow:
		f.For, f.Delay = lasts, time.Duration(1+r.Rng.IntN(20))*time.Millisecond
	case Cut:
		f.Peer, f.For = 0, lasts
		r.Rng.Shuffle(len(view), func(i, j int) { view[i], view[j] = view[j], view[i] })
		k := 1 + r.Rng.IntN(len(view)-1)
		f.Sides = [2][]int{slices.Sorted(slices.Values(view[:k])), slices.Sorted(slices.Values(view[k:]))}
		r.cutTill = now.Add(f.After + lasts + recovery)
	}
}
