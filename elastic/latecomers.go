package elastic

import (
	"slices"
	"time"

	"go.uber.org/zap"
)

// latecomers is the feature (see features.go) for schedulers that count completed processes.
//
// A Kubernetes Job is complete when a pod of each index has ended well. A pod that starts after the end of the run, as
// the replacement of an evicted one or on a full cluster, would find nobody, and fail again and again. So if the run ends
// with fewer peers than RINGRUN_COMPLETIONS, one peer stays to report the end. The others exit, and free their nodes.
//
// Pods that come later still must not train again, and overwrite the results. An index that has ended well never starts
// again, so it is enough that a new group needs the pods of all indexes.
type latecomers struct {
	noHooks
	m *member
}

func (l *latecomers) attach(m *member) feature {
	l.m = m
	return l
}

// afterFinish returns when the missing peers have learnt that the run is over, at once if that is another peer's task.
// It waits as long as a newcomer would wait for the group.
func (l *latecomers) afterFinish() {
	m := l.m
	gen := m.lastOrCurrent()
	if gen == nil || len(gen.view.Peers) >= m.cfg.completions {
		return
	}

	// IDs sort by the index. Newcomers know the addresses of the first indexes, and index 0 often has results to write.
	peers := slices.Sorted(slices.Values(ids(gen.view)))
	if peers[min(1, len(peers)-1)] != m.node().ID() {
		return
	}

	missing := m.cfg.completions - len(peers)
	patience := m.cfg.Membership.JoinWait
	m.cfg.Logger.Warn("all steps are done; this peer stays to report that to the peers that are missing",
		zap.Int("missing", missing), zap.Duration("at most", patience))

	deadline := time.NewTimer(patience)
	defer deadline.Stop()
	tick := time.NewTicker(lingerCheck)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if len(m.node().Latecomers()) >= missing {
				tick.Stop()
				deadline.Reset(lingerTime) // for the answer to arrive
			}
		case <-deadline.C:
			return
		case <-m.cfg.Drain:
			return
		}
	}
}
