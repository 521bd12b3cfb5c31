package main

import (
	"context"

	"github.com/ringrun/ringrun/elastic"
	bridge "github.com/ringrun/ringrun/gorgonia_bridge"
)

// countAll returns the number of samples in an epoch of the run: with -set, those of all sets.
func (s settings) countAll(ctx context.Context, g *elastic.Group, data *samples) (int, error) {
	if s.set == "" {
		return data.count(), nil
	}

	sets, err := g.Sets(ctx, s.samples(data))
	count := 0
	for _, set := range sets {
		if set.From == 0 { // the schedule must not depend on when a peer has joined
			count += set.Count
		}
	}
	return count, err
}

func (s settings) isPrivate() bool { return s.privacy != elastic.Privacy{} }

// averages returns the option that averages the loss. Private training leaves it out, since it would have no noise.
func (s settings) averages(m *model) []bridge.Option {
	if s.isPrivate() {
		return nil
	}
	return []bridge.Option{bridge.Average("loss", &m.Loss)}
}
