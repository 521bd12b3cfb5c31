package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/elastic/safetensors/weights"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"gorgonia.org/gorgonia"
)

// train is an ordinary Gorgonia loop. Four things make it distributed: Attach, an option for the VM, the
// wrapped solver, and Shards, which says which samples are this peer's.
func train(ctx context.Context, g *elastic.Group, s settings, data *samples, out io.Writer) (*trained, error) {
	m, err := newModel(s.shard, s.shape, s.seed, true)
	if err != nil {
		return nil, err
	}
	b, err := bridge.Attach(g, m.Params, s.averages(m)...)
	if err != nil {
		return nil, err
	}
	if err := s.loadLayers(m, b, out); err != nil {
		return nil, err
	}
	if err := b.ExportAs(s.fileOptions(data)...); err != nil {
		return nil, err
	}
	m.Start(b.VM())
	defer func() { m.VM.Close() }()
	count, err := s.countAll(ctx, g, data)
	if err != nil {
		return nil, err
	}
	solver := b.Local(s.newSolver(count, g.LearningRateScale), s.local)
	progress := newProgress(g, b, s.shard, out)
	data.digest.Compare(g)        // all peers are to have the same file
	g.SetEncodingDigest(nil, nil) // or with -set any file: each becomes 784 pixels and a digit

	for shard, err := range g.Shards(ctx, s.samples(data)) {
		if err != nil {
			return nil, err
		}
		if shard.Rows != m.Rows { // the group has changed
			if err := m.Refit(b, shard.Rows); err != nil {
				return nil, err
			}
		}
		progress.Pass()
		data.fill(m.xs, m.ys, shard.Samples)
		if err := m.VM.RunAll(); err != nil {
			return nil, err
		}
		if err := solver.Step(gorgonia.NodesToValueGrads(m.Params)); err != nil {
			return nil, err
		}
		m.VM.Reset()
		if shard.Last {
			progress.step(shard.Epoch)
		}
	}
	progress.End()
	t := &trained{m, progress}
	return t, t.save(s, data) // still in the group: if the writer dies, another peer takes over
}

// loadLayers reads the layers that the file of -load and the model have in common.
func (s settings) loadLayers(m *model, b *bridge.Bridge, out io.Writer) error {
	if s.Load == "" {
		return nil
	}
	layers := s.shape.layers()
	opts, missing := matching(layers, s.loaded)
	if missing == len(layers) {
		misfit := fmt.Errorf("%s has no layer that fits -model and -hidden: its first layer has the shape %v, expected %v", s.Load, s.loaded[0].shape, layers[0].shape)
		return cmp.Or(firstUnreadable(s.loaded), misfit)
	}
	if _, err := b.ReadSafetensors(s.Load, opts...); err != nil {
		return err
	}
	if slices.ContainsFunc(s.loaded, func(l layer) bool { return l.pruned }) {
		m.KeepZeros(b)
	}
	if missing > 0 {
		fmt.Fprintf(out, "%d of %d layers were loaded from %s; the rest start with random weights\n", len(layers)-missing, len(layers), s.Load)
	}
	return nil
}

func (s settings) samples(data *samples) elastic.Samples {
	return elastic.Samples{
		Count:   data.count(),
		Batch:   s.batch,
		Shard:   s.shard,
		Rows:    s.batch,
		Epochs:  s.epochs,
		Steps:   s.steps,
		Seed:    s.seed,
		Set:     s.set,
		Private: s.privacy,
	}
}

// trained is the result of train.
type trained struct {
	model *model
	*progress
}

// save writes the parameters to the file of -save, if any. Several peers of one host may write a raw (not
// safetensors) file; all write the same bytes.
func (t *trained) save(s settings, data *samples) error {
	if s.Save == "" {
		return nil
	}
	if !isSafetensors(s.Save) && !t.Drained {
		return safetensors.Replace(s.Save, t.Bridge.WriteParams)
	}
	return t.Bridge.WriteSafetensors(s.Save, s.fileOptions(data)...)
}

// fileOptions returns the names, the form and the metadata of the model file.
func (s settings) fileOptions(data *samples) []weights.Option {
	layers := s.shape.layers()
	opts, _ := matching(layers, layers)
	opts = append(opts, s.preprocessingOptions()...)
	return append(opts, weights.In(s.Form), bridge.Order(s.samples(data)))
}

// progress prints the loss, also at the first step of each epoch.
type progress struct {
	example.Progress
	loss  float64 // of the last step
	epoch int     // the data epoch of that step
}

func newProgress(g *elastic.Group, b *bridge.Bridge, shard int, out io.Writer) *progress {
	p := &progress{Progress: example.Progress{Group: g, Bridge: b, Passes: b.Passes, Shard: shard}, loss: math.NaN()}
	p.Say = func(perSecond float64, peers string) {
		loss := fmt.Sprintf("  loss %.4f", p.loss)
		if elastic.ClipperOf(g) != nil {
			loss = ""
		}
		fmt.Fprintf(out, "epoch %d  step %d%s%s  %.0f samples/s  %s\n", p.epoch+1, p.Steps, p.Round(), loss, perSecond, peers)
	}
	return p
}

// step is called after each committed step, with the number of epochs that were complete before it.
func (p *progress) step(epoch int) {
	if elastic.ClipperOf(p.Group) == nil {
		p.loss = p.Bridge.Metric("loss")
		p.Group.Observe("loss", p.loss)
	}
	begins := epoch > p.epoch
	p.epoch = epoch
	p.Step(begins)
}

// A summary is the last line that every peer prints.
type summary struct {
	example.Position
	Samples          int      `json:"samples"`            // of all peers, since the first step of this one
	Loss             *float64 `json:"loss"`               // mean over the last step; null if there was none, or not finite
	Accuracy         float64  `json:"accuracy"`           // share of the test samples that are right
	SamplesPerSecond float64  `json:"samples_per_second"` // of all peers
	Params           string   `json:"params"`             // SHA-256 of the parameters in order
	Seconds          float64  `json:"seconds"`            // of training
	Retries          uint64   `json:"retries"`            // steps that were reduced again because a ring broke
	Drained          bool     `json:"drained,omitempty"`  // this peer left early on request, or rejoined after the end
}

// String returns the summary as shown on a terminal.
func (s summary) String() string {
	return fmt.Sprintf("%.4g %% of the test digits right", 100*s.Accuracy)
}

// evaluate tests the model together with the other peers, and returns the summary.
func (t *trained) evaluate(ctx context.Context, s settings, test *samples) (summary, error) {
	right, err := accuracy(ctx, t.Group, t.model.Params, s.shape, test, s.set)
	return summary{
		Position: t.Position, Samples: t.Samples, Loss: example.Finite(t.loss), Accuracy: right, SamplesPerSecond: t.PerSecond,
		Params: t.Bridge.ParamsHash(), Seconds: t.Seconds, Retries: t.Retries, Drained: t.Drained,
	}, err
}

var solvers = []string{"adam", "momentum", "lars", "lamb"}

// newSolver returns the solver for a data set with the given number of samples. For all but Adam, the
// learning rate warms up for a tenth of the steps and then decays to 0.
//
// times returns the current global batch divided by -batch. Momentum's learning rate scales linearly with
// it, as with -scale; that of LARS and LAMB with its square root (You et al., "Large batch optimization
// for deep learning", 2020).
func (s settings) newSolver(samples int, times func() float64) gorgonia.Solver {
	steps := int(s.steps)
	if all := s.epochs * ((samples + s.batch - 1) / s.batch); steps == 0 || all > 0 && all < steps {
		steps = all
	}
	root := solver.WithBatchScale(func() float64 { return math.Sqrt(times()) }, steps/10)
	switch s.solver {
	case "momentum":
		return solver.NewMomentum(solver.WithSchedule(solver.LinearScaling(solver.Cosine(s.lr, 0, steps), s.scale, steps/10)),
			solver.WithBatchScale(times, steps/10))
	case "lars":
		return solver.NewLARS(root, solver.WithTrust(0.02), solver.WithExclude(solver.Vectors),
			solver.WithSchedule(solver.WarmUp(solver.Polynomial(s.lr, 0, steps, 2), steps/10)))
	case "lamb":
		return solver.NewLAMB(root, solver.WithExclude(solver.Vectors),
			solver.WithSchedule(solver.WarmUp(solver.Polynomial(s.lr, 0, steps, 1), steps/10)))
	}
	return gorgonia.NewAdamSolver(gorgonia.WithLearnRate(s.lr))
}
