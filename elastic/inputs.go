package elastic

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"
)

// This file detects peers that compute different inputs from the same sample, as they do with a vocabulary in the order
// of a map. In the course of two epochs different peers get the same samples. Each remembers the hashes of a few, and then
// fetches those of another peer. An input may also be random, so a difference counts only if this peer has none with itself.

const (
	// watchedSamples is the number of samples whose inputs are hashed: those with the lowest indices.
	watchedSamples = 256
	// watchedEpochs limits how long a peer collects evidence of a difference.
	watchedEpochs = 8
	// mostChance is the largest probability with which random inputs may look like different data.
	mostChance = 1e-7
	// inputsTimeout limits the pause in training while the hashes are fetched.
	inputsTimeout = time.Second
)

const inputsAdvice = "All peers must have the same data in the same order: " +
	"sort a vocabulary that comes from a map, and shuffle with a generator that has the same seed on all peers"

// ExpectsPeers is for adapters. It reports whether this peer was started as one of several.
func ExpectsPeers(g *Group) bool { return g.cfg.Size > 1 || len(g.cfg.Membership.Join) > 0 }

// CurrentShard is for adapters. It returns what Shards has yielded last, and false outside of a loop over Shards.
func CurrentShard(g *Group) (Shard, bool) { return g.shard, g.inShards }

// NoteInputs is for adapters, which call it after each pass over a Shard. hashesOf returns a hash of one row of each input,
// by the input's name. It is called for a few samples in this peer's first epochs. An error ends the run; see Refuse.
func NoteInputs(g *Group, hashesOf func(row int) map[string]uint32) error {
	w := &g.inputs
	if w.isDone || !g.inShards || g.replica.keepsData() {
		return nil
	}
	if w.repeats == nil {
		w.repeats = map[string]int{}
		w.firstEpoch = g.shard.Epoch
		w.lastEpoch = g.shard.Epoch + 1
	}

	if g.shard.Epoch > w.lastEpoch {
		w.lastEpoch = g.shard.Epoch
		if err := compareInputs(g); err != nil || w.isDone {
			return err
		}
	}

	for row, sample := range g.shard.Samples {
		if sample < watchedSamples {
			w.note(sample, hashesOf(row))
		}
	}
	return nil
}

// compareInputs compares this peer's hashes with those of another. It ends the watch, unless a difference may still be chance.
func compareInputs(g *Group) error {
	w := &g.inputs
	w.isDone = true
	if g.Size() == 1 {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), inputsTimeout)
	defer cancel()
	theirs := fetchCommon(ctx, &g.member)
	if theirs == nil {
		return nil
	}

	d := w.difference(theirs.Inputs)
	if d.chance > mostChance {
		w.isDone = d.input == "" || w.lastEpoch-w.firstEpoch >= watchedEpochs
		return nil
	}

	text := fmt.Sprintf("%s and %s compute different values of the input %s from sample %d", g.id(), theirs.ID, d.input, d.sample)
	if rounding := theirs.status().architecture().explainDifference(architecture{g.id(), runtime.GOARCH}); rounding != "" {
		g.Warn(text + ". " + rounding)
		return nil
	}
	return Refuse(g, fmt.Errorf("elastic: %s. %s", text, inputsAdvice))
}

// sampleHashes has the hashes of rows, by the name of the input and the index of the sample.
type sampleHashes map[string]map[int]uint32

type inputWatch struct {
	firstEpoch, lastEpoch int
	isDone                bool
	// repeats counts how often an input was the same as before for a sample. It is -1 if it was ever not.
	repeats map[string]int

	mu     sync.Mutex // guards hashes against the goroutines that answer other peers
	hashes sampleHashes
}

func (w *inputWatch) note(sample int, hashes map[string]uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.hashes == nil {
		w.hashes = sampleHashes{}
	}
	for input, hash := range hashes {
		before, isKnown := w.hashes[input][sample]
		switch {
		case w.hashes[input] == nil:
			w.hashes[input] = map[int]uint32{sample: hash}
		case !isKnown:
			w.hashes[input][sample] = hash
		case hash != before:
			w.repeats[input] = -1
		case w.repeats[input] >= 0:
			w.repeats[input]++
		}
	}
}

// published returns a copy of the hashes. Any goroutine may call it.
func (w *inputWatch) published() sampleHashes {
	w.mu.Lock()
	defer w.mu.Unlock()

	all := sampleHashes{}
	for input, hashes := range w.hashes {
		all[input] = maps.Clone(hashes)
	}
	return all
}

// An inputDifference is an input that another peer computes differently from a sample.
type inputDifference struct {
	input  string
	sample int
	// chance is the probability that a random input differs this often between the peers, and never on this one.
	chance float64
}

// difference returns the difference that is least likely to be chance. Without one, input is "".
func (w *inputWatch) difference(theirs sampleHashes) inputDifference {
	best := inputDifference{chance: 1}
	for _, input := range slices.Sorted(maps.Keys(w.hashes)) {
		repeats := w.repeats[input]
		if repeats < 0 {
			continue
		}

		var differing []int
		compared := 0
		for sample, mine := range w.hashes[input] {
			if hash, ok := theirs[input][sample]; ok {
				compared++
				if hash != mine {
					differing = append(differing, sample)
				}
			}
		}

		// This is Fisher's exact test: each differing pair could as well have been one of the repeats.
		chance := 1.0
		for i := range differing {
			chance *= float64(compared-i) / float64(compared+repeats-i)
		}
		if len(differing) > 0 && chance <= best.chance {
			best = inputDifference{input, slices.Min(differing), chance}
		}
	}
	return best
}
