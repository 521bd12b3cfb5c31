package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/example"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/local"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
	"github.com/ringrun/ringrun/gorgonia_bridge/solver"
	"gorgonia.org/gorgonia"
)

// train builds the model, attaches it to the group, and runs the training loop.
func train(ctx context.Context, g *elastic.Group, s settings, data *text, out io.Writer) (*trained, error) {
	s.shape = data.shaped(s.shape)
	m, err := newModel(s.shard, s.shape, s.seed, true)
	if err != nil {
		return nil, err
	}
	b, err := bridge.Attach(g, m.Params, bridge.Average("loss", &m.Loss))
	if err != nil {
		return nil, err
	}
	if err := b.ExportAs(s.fileOptions(data)...); err != nil {
		return nil, err
	}
	if s.loaded != nil {
		if _, err := b.ReadSafetensors(s.Load, s.shape.inFile()...); err != nil {
			return nil, err
		}
		if s.loaded.pruned {
			m.KeepZeros(b)
		}
	}
	data.digest().Compare(g) // all peers are to have the same text
	t := &trained{m, newProgress(g, b, s, out)}
	loop := t.loop
	if s.stages > 0 {
		loop = t.pipelined
	}
	if err := loop(ctx, s, data); err != nil {
		return nil, err
	}
	t.End()
	return t, t.save(s, data) // still in the group: if the writer dies, another peer takes over
}

// loop is an ordinary Gorgonia loop. Besides Attach, three things make it distributed: an option for the VM, the
// wrapped solver, and Shards, which says which characters are this peer's.
func (t *trained) loop(ctx context.Context, s settings, data *text) error {
	g, b, m := t.Group, t.Bridge, t.model
	m.Start(b.VM())
	defer func() { m.VM.Close() }()
	solver := b.Local(s.solver(g.LearningRateScale), s.local, s.localOptions()...)

	for shard, err := range g.Shards(ctx, s.samples(data)) {
		if err != nil {
			return err
		}
		if shard.Rows != m.Rows { // the group has changed
			if err := m.Refit(b, shard.Rows); err != nil {
				return err
			}
		}
		t.Pass()
		s.shape.fill(data.train, m.xs, m.ys, shard.Samples)
		if err := m.VM.RunAll(); err != nil {
			return err
		}
		if err := solver.Step(gorgonia.NodesToValueGrads(m.Params)); err != nil {
			return err
		}
		m.VM.Reset()
		if shard.Last {
			t.step(b.Metric("loss"))
		}
	}
	return nil
}

// shaped returns s with the text's vocabulary size and checksum.
func (t *text) shaped(s shape) shape {
	s.symbols, s.sum = t.symbols(), t.sum
	return s
}

// solver returns AdamW. Its learning rate is scaled by the square root of times(), the current
// global batch divided by -batch.
func (s settings) solver(times func() float64) gorgonia.Solver {
	steps := int(s.steps)
	return solver.NewAdamW(
		solver.WithBatchScale(func() float64 { return math.Sqrt(times()) }, steps/20),
		solver.WithSchedule(solver.WarmUp(solver.Cosine(s.lr, 0, steps), steps/20)),
		solver.WithClipNorm(1),
		solver.WithExclude(solver.Vectors),
	)
}

// localOptions returns the options for local steps, from -average and -delay.
func (s settings) localOptions() (opts []local.Option) {
	if s.average {
		opts = append(opts, local.Average())
	}
	if s.delay > 0 {
		opts = append(opts, local.Delay(s.delay))
	}
	return opts
}

func (s settings) samples(data *text) elastic.Samples {
	return elastic.Samples{Count: data.samples(s.shape.context), Batch: s.batch, Shard: s.shard, Rows: s.batch, Steps: s.steps, Seed: s.seed}
}

// trained is the result of train.
type trained struct {
	model *model
	*progress
}

// evaluate tests the model, and returns the summary. With -sample the peer of rank 0 prints some text.
func (t *trained) evaluate(ctx context.Context, s settings, data *text, out io.Writer) (summary, error) {
	bits, err := t.model.bits(ctx, t.Group, data.test)
	if err != nil {
		return summary{}, err
	}
	sum := summary{
		Position: t.Position, Characters: t.Samples, Bits: example.Finite(t.bits), TestBits: example.Finite(bits),
		CharactersPerSecond: t.PerSecond, Params: t.Bridge.ParamsHash(), Seconds: t.Seconds, Sent: t.Sent, Drained: t.Drained,
	}
	if s.sample == 0 || t.Rank != 0 || t.Drained { // a half-trained model writes no sample
		return sum, nil
	}
	symbols, err := t.model.generate(data.test, s.sample, rand.New(rand.NewPCG(s.seed, 's')))
	if err != nil {
		return summary{}, err
	}
	_, err = fmt.Fprintf(out, "%s\n", data.characters(symbols))
	return sum, err
}

// progress prints bits per character, as a moving average over about 50 steps.
type progress struct {
	example.Progress
	bits float64
}

func newProgress(g *elastic.Group, b *bridge.Bridge, s settings, out io.Writer) *progress {
	p := &progress{Progress: example.Progress{Group: g, Bridge: b, Passes: b.Passes, Shard: s.shard}, bits: math.NaN()}
	p.Say = func(perSecond float64, peers string) {
		p.logCourse(s.course)
		fmt.Fprintf(out, "step %d of %d%s  %.3f bits/char  %.0f chars/s  %s\n", p.Steps, s.steps, p.Round(), p.bits, perSecond, peers)
	}
	return p
}

// step is called after each committed step, with its loss in nats.
func (p *progress) step(loss float64) {
	bits := loss / math.Ln2
	if math.IsNaN(p.bits) {
		p.bits = bits
	}
	p.bits += (bits - p.bits) * float64(min(p.Group.OwnSteps()-p.Steps, 50)) / 50
	p.Group.Observe("bits", bits)
	p.Step(false)
}

// logCourse appends a point of the learning curve to the file of -course, if any.
func (p *progress) logCourse(file string) {
	if file == "" {
		return
	}
	line, err := json.Marshal(map[string]any{"step": p.Steps, "seconds": time.Since(p.Began).Seconds(), "sent": p.Sent, "bits": example.Finite(p.bits)})
	if err == nil {
		err = appendTo(file, append(line, '\n'))
	}
	if err != nil {
		p.Group.Warn("-course: " + err.Error())
	}
}

func appendTo(file string, b []byte) error {
	f, err := os.OpenFile(file, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	return errors.Join(err, f.Close())
}

// A summary is the last line that every peer prints.
type summary struct {
	example.Position
	Characters          int      `json:"characters"` // of all peers, since the first step of this one
	Bits                *float64 `json:"bits"`       // training loss per character, a moving average; null if there was no step
	TestBits            *float64 `json:"test_bits"`  // loss per character of the held-out text; null if not finite
	CharactersPerSecond float64  `json:"characters_per_second"`
	Params              string   `json:"params"` // SHA-256 of the parameters in order
	Seconds             float64  `json:"seconds"`
	Sent                uint64   `json:"sent"`              // bytes sent to other peers
	Drained             bool     `json:"drained,omitempty"` // this peer left early on request, or rejoined after the end
}

// String returns the summary as shown on a terminal.
func (s summary) String() string {
	if s.TestBits == nil {
		return "the model computes NaN or infinity: is -lr too large?"
	}
	return fmt.Sprintf("%.3g bits for each character of the test text", *s.TestBits)
}
