package elastic

import (
	"context"
	"fmt"
	"time"
)

// A fault of the program that has spoiled the model must end the whole run. If only the peer that found it left, the others
// would finish with that model.

// refusalTimeout limits the time in which a peer tries to inform the others.
const refusalTimeout = time.Minute

// Refuse is for adapters. It ends the run on all peers, because the program has a fault that makes its model wrong. A guest
// ends only itself. The result wraps err, and every later step fails with it too.
func Refuse(g *Group, err error) error {
	r := &g.refusal
	if r.err != nil {
		return r.err
	}
	r.err = incompatible{err}

	// The statuses of the next generation carry the cause.
	if gen := g.current(); gen != nil && len(gen.view.Peers) > 1 {
		ctx, cancel := context.WithTimeout(context.Background(), refusalTimeout)
		defer cancel()

		gen.comm.Close()
		_, _ = g.awaitGeneration(ctx) // it fails with r.err, or because no peer is left to inform
	}
	return r.err
}

// refusal is the feature (see features.go) behind Refuse.
type refusal struct {
	noHooks
	err error
}

func (r *refusal) fillStatus(_ *generation, s *status) {
	if r.err != nil {
		s.Objection = r.err.Error()
	}
}

func (r *refusal) beforePlan(_ *generation, all []status) error {
	for _, s := range all {
		if r.err == nil && s.Objection != "" && !s.guest {
			r.err = incompatible{fmt.Errorf("%s has refused the program: %s", s.ID, s.Objection)}
		}
	}
	return r.err
}

func (r *refusal) checkProgram() error { return r.err }

func (r *refusal) afterPasses(context.Context) error { return r.err }
