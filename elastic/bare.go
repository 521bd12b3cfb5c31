package elastic

import (
	"context"
	"errors"
	"io"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// Bare is for adapters of programs that call collectives themselves, as those for torch.distributed do. It gives them
// the ring of a view, without a State, samples or commits. Such a program calls no other method of the Group that uses
// the ring. It keeps its ring, whichever views follow, until it calls Open again.
//
// Open and End must not run at the same time. Any goroutine may call the other methods.
type Bare struct{ g *Group }

// BareOf is for adapters: it returns the bare ring of a group.
func BareOf(g *Group) Bare { return Bare{g} }

// Open closes the ring that it has returned before, and waits for one with at least so many peers. It returns ErrOver if
// the run has ended.
func (b Bare) Open(ctx context.Context, least int) (*allreduce.Comm, membership.View, error) {
	g := b.g
	if g.cfg.Secure > 0 {
		return nil, membership.View{}, incompatible{errors.New("elastic: -secure cannot mask the collectives of a script for torchrun or Horovod: use ringrun.Replica, and replica.batches(loader, set=…)")}
	}
	for _, f := range g.features {
		if err := f.checkBare(); err != nil {
			return nil, membership.View{}, err
		}
	}
	if gen := g.current(); gen != nil && gen.used.Load() && gen.comm.Err() == nil {
		gen.retire()
	}
	g.node().Enter()

	for {
		g.mu.Lock()
		gen, err, changed := g.now, g.err, g.changed
		g.mu.Unlock()
		if err != nil {
			return nil, membership.View{}, g.noMoreViews(err)
		}

		if gen != nil && gen.comm.Err() == nil && len(gen.view.Peers) >= least {
			gen.used.Store(true)
			g.isBare.Store(true)
			g.excluded.Store(false)
			g.emit(event.Event{Kind: event.AllHaveState, Epoch: gen.view.Epoch})
			return gen.comm, gen.view, nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return nil, membership.View{}, context.Cause(ctx)
		}
	}
}

// Next reports whether the ring of a later view is ready for Open, and whether it has the same peers. Such a view
// brings better routes.
func (b Bare) Next() (ready, samePeers bool) {
	g := b.g
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.nextReady == 0 || g.now == nil {
		return false, false
	}
	return true, len(g.newest.Peers) == len(g.now.view.Peers) && !hasNewcomer(g.newest, g.now.view)
}

// Lost returns the peers of a view that the next view lacks. It waits for that view until ctx ends.
func (b Bare) Lost(ctx context.Context, v membership.View) []string {
	next, err := b.g.node().Next(ctx, v.Epoch)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(ids(v), func(id string) bool { return next.Rank(id) >= 0 })
}

// SetPhase sets the activity that this peer's Status reports.
func (b Bare) SetPhase(p Phase) { b.g.setPhase(p) }

// SetSteps reports how many updates the program has made.
func (b Bare) SetSteps(steps uint64) {
	gen := b.g.current()
	if gen == nil {
		return
	}

	share := event.Commit{Passes: 1, Part: 1 / float64(len(gen.view.Peers)), Gain: 1}
	b.g.emit(event.Event{Kind: event.Step, Epoch: gen.view.Epoch, Steps: steps, Commit: share})
	b.g.monitor.Count(gen.view.Epoch, gen.traffic())
}

// SetProcess replaces the process that was given to ComputedBy.
func (b Bare) SetProcess(pid int) { b.g.cfg.partner.successor.Store(int64(pid)) }

// Emit reports an event.
func (b Bare) Emit(e event.Event) { b.g.emit(e) }

// Ask sends a query to the handler that the peer at addr has given to OfferPreview.
func (b Bare) Ask(ctx context.Context, addr, query string, read func(io.Reader) error) error {
	client, err := b.g.node().ControlClient()
	if err != nil {
		return err
	}
	return fetchPreview(ctx, client, "http://"+addr+"/preview?"+query, read)
}

// Draining returns a channel that is closed when this peer is asked to leave.
func (b Bare) Draining() <-chan struct{} { return b.g.drained.Done() }

// End records that the programs of all peers have ended. The training function then returns nil.
func (b Bare) End() {
	g := b.g
	gen := g.current()
	gen.retired.Store(true)
	g.sampler.Steps = g.monitor.Committed()

	g.views.setLast(gen)
	g.ending.Finish(true)
	g.ending.Complete(membership.End{Group: gen.view.Group, Epoch: gen.view.Epoch, Steps: g.sampler.Steps})
}
