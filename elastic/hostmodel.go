package elastic

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/host"
	"github.com/ringrun/ringrun/ring/shm"
)

// hostModel is the feature (see features.go) by which the peers of a host keep one model. It settles whether all peers of
// a view want that. Package host does the rest, within the steps of an adapter.
type hostModel struct {
	noHooks
	m    *member
	peer host.Peer
}

func (h *hostModel) attach(m *member) feature {
	h.m = m
	h.peer.Config = host.Config{Mode: m.cfg.hostModel, Report: h.report}
	if m.cfg.Link != "" || m.cfg.Sparse == "always" { // peers that stand for hosts; sums that must go by rows
		h.peer.Mode = "off"
	}
	return h
}

// HostOf is for package adapter. It returns this peer's part in the model of its host, and its arena, which may be nil.
func HostOf(g *Group) (*host.Peer, *shm.Arena) {
	if g.arena == nil && shm.Identity() != "" { // it was told to use no shared memory
		g.hostModel.peer.Mode = "off"
	}
	return &g.hostModel.peer, g.arena
}

func (h *hostModel) fillStatus(_ *generation, s *status) { s.HostModel = h.peer.Wants() }

func (h *hostModel) afterSync(_ context.Context, gen *generation, all []status, _ bool) error {
	hosts := h.m.session.Hosts(gen.view)
	if identity := shm.Identity(); identity != "" {
		h.peer.Key = fmt.Sprintln(identity, os.Getuid(), hosts[gen.rank])
	}

	// Peers that keep one model read each other's gradients, which a secure sum must hide.
	wanted := gen.demand.Least == 0 && !slices.ContainsFunc(all, func(s status) bool { return !s.HostModel })
	h.peer.Agree(wanted, len(all))
	return nil
}

func (h *hostModel) report(why string) {
	text := "each peer keeps and updates a model of its own, because " + why
	h.m.emit(event.Event{Kind: event.Unshared, For: text})
	h.m.current().log(text)
}

// close leaves the tensors of a launched program shared: its host may have no room for a copy for each peer.
func (h *hostModel) close(bool) {
	h.peer.EndTeam()
	if !h.m.cfg.launched {
		h.peer.Release()
	} else if h.peer.Team() != nil { // a further training may share the same tensors again
		h.m.lateRelease = h.peer.Release
	}
}
