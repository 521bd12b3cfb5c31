package python

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// This file has what only the scripts of sites need, which hold named sets; see the Python package core/sites.

// setNews is what a script must know about the named sets of the run.
type setNews struct {
	All     []elastic.Set `json:"all,omitempty"`
	Holders []int         `json:"holders,omitempty"`
	Masked  bool          `json:"masked,omitempty"`
}

// addSetNews adds the sets to an answer if they have changed since the script last got them.
func (p *peer) addSetNews(a *answer) {
	if p.samples.Set == "" {
		return
	}

	now := setNews{Masked: p.guide.Masks()}
	now.All, now.Holders = p.guide.Sets()
	if slices.Equal(now.All, p.sets.All) && slices.Equal(now.Holders, p.sets.Holders) && now.Masked == p.sets.Masked {
		return
	}
	p.sets = now
	a.Sets = &now
}

// isPrivate reports whether the script trains with epsilon=.
func (p *peer) isPrivate() bool { return elastic.ClipperOf(p.group.Group) != nil }

// isConfidential reports whether what depends on samples leaves this peer only with masks or with noise.
func (p *peer) isConfidential() bool { return p.guide.Masks() || p.isPrivate() }

// due returns how many positions of a batch exist, and belong to sets that have a peer.
func (p *peer) due(epoch, first, size int) (samples int, endsStreams bool) {
	if !p.hasSet {
		return size, false
	}
	return p.guide.Due(elastic.GuidedBatch{Epoch: epoch, First: first, Size: size})
}

// total adds up the results of all sets within an update.
func (p *peer) total(ctx context.Context) (answer, [][]byte, error) {
	if !p.updating {
		return answer{Failed: true}, nil, nil
	}

	total, err := p.guide.SumSets(ctx, p.script.request.Samples.elastic(), p.compute)
	a, err := outcome(err)
	a.Shape = total.Shape
	return a, [][]byte{allreduce.Of(total.Sums).Bytes()}, err
}

// constants describes the values that a script has before training, and that it may have computed from its site's samples:
// by name, a short hash or what the script has declared. They are compared before one peer's state replaces the others'.
type constants map[string]string

const perSite = "per site"

func (c constants) compare(other constants, a, b string) error {
	if c == nil || other == nil {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(c)) {
		// The script compares its first values with those of a checkpoint itself, but cannot fill the checkpoint's blanks.
		if a == "the checkpoint" && (c[name] != perSite || other[name] == perSite) {
			continue
		}
		if c[name] != other[name] {
			return fmt.Errorf("%s differs between %s and %s, and may describe a site's data. In replica.batches of all sites, "+
				"name it in per_site= if each site keeps its own, or in common= if all take the first peer's", name, a, b)
		}
	}
	return nil
}
