package elastic

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/elastic/internal/trial"
)

// trials is the feature (see features.go) by which ringrun check sees the state after every step, replaces weights, and
// places faults at exact steps. It does nothing in any other run.
type trials struct {
	noHooks
	m *member

	// conn is nil outside of a check, and after dialErr.
	conn    *trial.Conn
	dialErr error

	// last is the last order.
	last         trial.Order
	hasDescribed bool
}

// A valueReplacer is a State that is a trial.Model itself, in place of its adapters. isStart is false after a step, where
// only weights may be replaced.
type valueReplacer interface {
	ReplaceValues(values map[int][]byte, isStart bool) error
}

// confineTrial keeps a run of ringrun check away from the checkpoints and budgets that the program has chosen.
func confineTrial(cfg *Config) {
	if cfg.trial == "" {
		return
	}

	trial.Announce(cfg.trial)
	cfg.Budgets = filepath.Join(cfg.trial, "budgets")
	cfg.Checkpoint = Checkpoint{}
	dir := filepath.Join(cfg.trial, "checkpoints")
	if _, err := os.Stat(dir); err == nil { // only a trial that resumes has it
		cfg.Checkpoint.Dir = dir
	}
}

func (t *trials) attach(m *member) feature {
	t.m = m
	if m.cfg.trial != "" {
		t.conn, t.dialErr = trial.Dial(m.cfg.trial, m.handle)
	}
	return t
}

func (t *trials) checkProgram() error {
	if t.dialErr != nil {
		return fmt.Errorf("elastic: connect to ringrun check: %w", t.dialErr)
	}
	return nil
}

// beforeSync lets the survivor of a kill wait for the newcomer, and reports the state with which an initial peer begins.
func (t *trials) beforeSync(ctx context.Context, gen *generation) (bool, error) {
	m := t.m
	if len(gen.view.Peers) < t.last.Peers {
		return false, t.awaitChange(ctx, gen)
	}
	t.last.Peers = 0

	isInitial := m.cfg.Membership.Found || m.cfg.Size != 1
	if !isInitial || m.sampler.Steps > 0 || m.prelude.active {
		return true, nil
	}
	return true, t.report(ctx, trial.Start)
}

// awaitChange returns when gen may have been replaced.
func (t *trials) awaitChange(ctx context.Context, gen *generation) error {
	m := t.m
	m.mu.Lock()
	isCurrent := m.now == gen && m.err == nil
	changed := m.changed
	m.mu.Unlock()
	if !isCurrent {
		return nil
	}

	select {
	case <-changed:
	case <-gen.comm.Done():
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

func (t *trials) beforeCall(ctx context.Context) error { return t.report(ctx, trial.Start) }

// mayStartEarly keeps the gradients of a peer that is about to be killed from reaching the other.
func (t *trials) mayStartEarly(*generation) bool { return !t.last.Pause }

func (t *trials) beforeReduce(ctx context.Context, _ *generation) (bool, error) {
	if !t.last.Pause {
		return true, nil
	}
	return true, t.report(ctx, trial.Computed)
}

func (t *trials) afterSettle(gen *generation) error {
	if err := t.report(context.Background(), trial.Stepped); err != nil || !t.last.Stop {
		return err
	}

	// Peers leave when they exchange their reports, which must be due after this very step.
	t.m.drain()
	gen.reports.steps = maxInterval
	return nil
}

// report sends this peer's place and state to the check, and makes the replacements that it orders.
func (t *trials) report(ctx context.Context, point string) (err error) {
	if t.conn == nil {
		return nil
	}

	m := t.m
	r := trial.Report{
		Point: point, Peers: len(m.current().view.Peers), IsFounder: m.cfg.Membership.Found,
		Training: m.cfg.training, Steps: m.sampler.Steps, Set: m.sampler.Local.Name,
	}
	if s := m.sampler.State; s != nil {
		r.Epochs = s.Epoch
		r.FollowsPeers = s.Samples.Local != 0 || s.Samples.Scale
	}
	if !t.hasDescribed {
		t.hasDescribed = true
		r.Digest = m.replica.model.digest
		r.Catalogs, _ = encodeCatalogs(m.replica.state) // the tensors then have the names under which they are stored
	}

	var save func(io.Writer) error
	if point != trial.Computed && m.replica.state != nil {
		save = m.replica.state.Save
	}
	order, err := t.conn.Ask(ctx, r, save)
	if err != nil {
		return fmt.Errorf("elastic: %w", err)
	}

	t.last = order
	t.last.Replacements = nil
	return t.replace(order.Replacements, point == trial.Start)
}

func (t *trials) replace(all []trial.Replacement, isStart bool) error {
	state := t.m.replica.state
	byModel := map[int]map[int][]byte{}
	for _, r := range all {
		if r.Model == trial.WholeState {
			return state.Load(bytes.NewReader(r.Elements))
		}
		if byModel[r.Model] == nil {
			byModel[r.Model] = map[int][]byte{}
		}
		byModel[r.Model][r.Value] = r.Elements
	}

	for model, values := range byModel {
		if own, ok := state.(valueReplacer); ok {
			return own.ReplaceValues(values, isStart)
		}
		if model >= len(t.conn.Models) {
			return fmt.Errorf("elastic: ringrun check has weights for model %d, but this program has %d models", model+1, len(t.conn.Models))
		}
		if err := t.conn.Models[model](values); err != nil {
			return err
		}
	}
	return nil
}

func (t *trials) close(bool) { t.conn.Close() }
