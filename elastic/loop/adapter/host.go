package adapter

import (
	"context"
	"os"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/internal/host"
	"github.com/ringrun/ringrun/elastic/loop/array"
)

// This file is the Adapter's side of package host, by which the peers of a host keep one model. If all peers are on one
// host, they also keep one mean, and each sums a part of it. Between hosts the gradients travel as usual.

// A Sharer is a Framework that can keep its model once on each host. It is a BlockUpdater, or uses Host.Team itself.
type Sharer interface {
	// Objection is asked in each step. It returns why the model cannot be shared, as a clause, or "".
	Objection() string
}

// A Rescaler is a Voter whose means need a factor that follows from the votes. The mean of a host gets it once.
type Rescaler interface {
	Factor(votes []float64) float64
}

// A Host is an Adapter's part in the model of its host.
type Host struct {
	adapter *Adapter
	peer    *host.Peer
	size    host.Size
	checked *host.Team // the last one for which the tensors were found not to overlap
}

// Room is what a Sharer that is no BlockUpdater needs in a team's file, in bytes.
type Room struct{ Once, EachPeer int }

// Host returns the Adapter's part in the model of its host.
func (a *Adapter) Host() *Host { return &a.reducer.host }

// Share lets the peers of a host keep one model, unless it has fewer than least bytes. The Framework must be a Sharer.
// Share is called once, before the first step and before Homes.
func (h *Host) Share(least int, room Room) {
	a := h.adapter
	if a.Of == nil {
		return
	}

	frozen := 0
	h.size = host.Size{Means: a.gradients.bytes, Room: room.Once, RoomOfEach: room.EachPeer}
	peer, arena := elastic.HostOf(a.Of)
	if _, inGo := a.framework.(BlockUpdater); inGo {
		for _, p := range a.Frozen {
			frozen += p.Len() * p.Size
		}
		h.size = host.SizeFor(a.gradients.bytes, frozen)
		a.gradients.reserve = arena
	}

	h.peer = peer
	if a.gradients.bytes > 0 {
		h.peer.Want(a.gradients.bytes+frozen >= least)
	}
}

// A Team describes the file that the peers of this host share; see package host.
type Team struct {
	File            *os.File // another one for each team
	Member, Members int
	MeansAt, RoomAt int
}

// Team returns, during an update, the team that may share it. File is nil if there is none.
func (h *Host) Team() Team {
	t := h.peer.Team()
	if t == nil {
		return Team{}
	}
	return Team{t.File, t.Member, t.Members, t.MeansAt, t.RoomAt}
}

// HasMeans reports, during an update, whether the means are in the team's file, at the offsets that they have in a buffer
// of Homes. Framework.Show is not called then.
func (h *Host) HasMeans() bool { return h.adapter.gradients.onHost != nil }

// Disturb says that the program has done something that needs a model of its own. If it keeps doing so, the peers stop
// sharing, and say why.
func (h *Host) Disturb(why string) { h.peer.Disturb(why) }

// EndTeam tells the other members not to wait for this peer's update.
func (h *Host) EndTeam() { h.peer.EndTeam() }

// Release gives the program's tensors memory of their own again.
func (h *Host) Release() { h.peer.Release() }

// Sums reports whether the peers of c keep one mean, so that no all-reduce starts early.
func (h *Host) Sums(c *allreduce.Comm) bool {
	r := h.adapter.reducer
	return h.peer.Active(c) && c.SharesMemory() && r.method() == nil && !r.lossy()
}

// reduce is reducer.reduce for peers that may share.
func (h *Host) reduce(ctx context.Context, c *allreduce.Comm, w elastic.Weights) error {
	r := h.adapter.reducer
	r.gradients.onHost, r.trailer.asksToMeet = nil, false
	if !h.peer.Active(c) {
		h.peer.Release()
		return r.reduce(ctx, c, w)
	}

	if why := h.objection(); why != "" {
		h.peer.Object(why)
	}
	r.trailer.asksToMeet = h.peer.NeedsMeeting(c)

	if h.Sums(c) {
		if summed, err := h.sum(ctx, c, w); summed || err != nil {
			return err
		}
	}
	if err := r.reduce(ctx, c, w); err != nil {
		return err
	}
	return h.meetIfAsked(ctx, c)
}

func (h *Host) objection() string {
	gs := h.adapter.gradients
	if _, inTurns := h.adapter.group.(*Net); inTurns {
		return "several models are updated alternately"
	}

	tables := 0
	for _, p := range gs.slots {
		if t := &gs.each[p.param].touched; t.told && t.step.Len() > 0 {
			tables += p.bytes()
		}
	}
	if tables > gs.bytes/2 {
		return "most weights are in embeddings, which are summed and updated by rows"
	}
	return h.adapter.framework.(Sharer).Objection()
}

// meetIfAsked forms new teams if any peer has asked for that in the trailer.
func (h *Host) meetIfAsked(ctx context.Context, c *allreduce.Comm) error {
	t := &h.adapter.reducer.trailer
	t.asksToMeet = false
	if !t.meeting() {
		return nil
	}

	err := h.peer.Meet(ctx, c.With(nil), h.size)
	if err == nil && h.peer.Team() == nil {
		h.peer.Release()
	}
	return err
}

// sound reports whether the means of all tensors were found sound when they were summed.
func (h *Host) sound() bool { return h.HasMeans() && h.peer.Team().Sound() }

// mean returns that of parameter i, during an update.
func (h *Host) mean(i int) array.Array {
	gs := h.adapter.gradients
	if gs.params[i].scalar() || !gs.each[i].home && !h.HasMeans() {
		return gs.each[i].grad
	}
	return gs.means().at(gs.each[i].slot)
}
