package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/loop"
	"github.com/ringrun/ringrun/membership"
)

const globalBatch = 128

// A task is the training that all cells have in common.
type task struct {
	train, test []sample
	epochs      int
	seed        uint64
	rateScale   float64
	hidesLoss   bool
}

// A cell is one run of the grid.
type cell struct {
	options   string // as on the command line of ringrun
	optimizer string
	peers     int
}

func (c cell) String() string {
	return fmt.Sprintf("-n %d %s with %s", c.peers, c.options, c.optimizer)
}

// A result is the outcome of a cell.
type result struct {
	model    *model
	accuracy float64  // in percent of the test samples
	warnings []string // only those that name an option of the cell
}

// trainCell runs the peers of a cell, and tests their model.
func (t task) trainCell(ctx context.Context, c cell) (result, error) {
	cfg, err := configOf(c.options)
	if err != nil {
		return result{}, err
	}
	cfg.Size = c.peers
	cfg.Membership = membership.Config{Run: "grid", Secret: []byte(rand.Text())}

	founder := &reports{options: c.options, address: make(chan string, 1)}
	models := make([]*model, c.peers)
	errs := make([]error, c.peers)
	var running sync.WaitGroup
	for i := range c.peers {
		own := cfg
		own.Host = fmt.Sprint("host", i)
		own.Membership.ID = fmt.Sprint("p", i)
		if i > 0 {
			running.Go(func() { models[i], errs[i] = t.trainPeer(ctx, own, c.optimizer) })
			continue
		}

		own.Membership.Found = true
		own.Report = founder
		running.Go(func() {
			defer close(founder.address)
			models[i], errs[i] = t.trainPeer(ctx, own, c.optimizer)
		})
		address, listens := <-founder.address
		if !listens {
			break
		}
		cfg.Membership.Join = []string{address}
	}
	running.Wait()

	if err := errors.Join(errs...); err != nil {
		return result{}, err
	}
	return result{models[0], models[0].accuracy(t.test), founder.warnings}, nil
}

// configOf parses options of ringrun. Even shares make a run reproducible.
func configOf(options string) (elastic.Config, error) {
	cfg := elastic.Config{Transport: "tcp", TLS: "never", Silence: time.Minute}
	cfg.Shares = "even"

	for pair := range slices.Chunk(strings.Fields(options), 2) {
		setting := cfg.Settings().Only(strings.TrimPrefix(pair[0], "-"))
		if len(pair) != 2 || len(setting) != 1 {
			return cfg, fmt.Errorf("%q is not an option with its value", strings.Join(pair, " "))
		}
		if err := setting[0].Set(pair[1]); err != nil {
			return cfg, fmt.Errorf("%s: %w", pair[0], err)
		}
	}
	return cfg, nil
}

// trainPeer is the program of one peer. Its learning rate decays along a cosine.
func (t task) trainPeer(ctx context.Context, cfg elastic.Config, optimizer string) (*model, error) {
	trainer, err := loop.Join(ctx, loop.With(cfg))
	if err != nil {
		return nil, err
	}

	m := newModel(t.seed)
	steps := 0
	trainer.Keep("steps", &steps)
	for i, l := range m.layers() {
		trainer.Param(fmt.Sprint("layer ", i), l.weights, l.gradient, l.inputs, l.outputs)
		trainer.Keep(fmt.Sprint("first moments ", i), l.firstMoments)
		trainer.Keep(fmt.Sprint("second moments ", i), l.secondMoments)
	}

	loss := 0.0
	if !t.hidesLoss {
		trainer.Loss(&loss)
	}

	allSteps := float64(t.epochs) * math.Ceil(float64(len(t.train))/globalBatch)
	for shard := range trainer.Shards(elastic.Samples{Count: len(t.train), Batch: globalBatch, Epochs: t.epochs, Seed: t.seed}) {
		batch := make([]sample, len(shard.Samples))
		for k, i := range shard.Samples {
			batch[k] = t.train[i]
		}
		loss += m.backward(batch)
		if !trainer.Step() {
			continue
		}

		decay := (1 + math.Cos(math.Pi*float64(steps)/allSteps)) / 2
		steps++
		for _, l := range m.layers() {
			l.update(optimizer, float32(peakRates[optimizer]*t.rateScale*decay), steps)
		}
	}
	return m, trainer.Close()
}

// reports receives the events of a peer, as the launcher does.
type reports struct {
	options  string
	address  chan string // where the peer listens
	warnings []string
}

func (r *reports) Write(line []byte) (int, error) {
	var e event.Event
	if err := json.Unmarshal(line, &e); err != nil {
		return 0, err
	}

	switch e.Kind {
	case event.Listening:
		r.address <- e.Addr
	case event.Travels, event.Spoiled:
		if r.namesOption(e.For) {
			r.warnings = append(r.warnings, e.For)
		}
	}
	return len(line), nil
}

func (r *reports) namesOption(text string) bool {
	for pair := range slices.Chunk(strings.Fields(r.options), 2) {
		if strings.Contains(text, strings.Join(pair, " ")) {
			return true
		}
	}
	return false
}
