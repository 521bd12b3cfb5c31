package elastic

import (
	"cmp"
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
// fetches those of another peer.

const (
	// watchedSamples is the number of samples whose inputs are hashed: those with the lowest indices.
	watchedSamples = 256
	// minRepeats is how often this peer must have computed the same input again, to be sure that it is not random.
	minRepeats = 4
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
// by the input's name. It is called for a few samples in this peer's first two epochs.
func NoteInputs(g *Group, hashesOf func(row int) map[string]uint32) {
	w := &g.inputs
	if w.isDone || !g.inShards || g.replica.keepsData() {
		return
	}
	if w.repeats == nil {
		w.repeats = map[string]int{}
		w.lastEpoch = g.shard.Epoch + 1
	}

	if g.shard.Epoch <= w.lastEpoch {
		for row, sample := range g.shard.Samples {
			if sample < watchedSamples {
				w.note(sample, hashesOf(row))
			}
		}
		return
	}

	w.isDone = true
	if g.Size() == 1 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), inputsTimeout)
	defer cancel()
	if theirs := fetchCommon(ctx, &g.member); theirs != nil {
		if input, sample := w.difference(theirs.Inputs); input != "" {
			rounding := theirs.status().architecture().explainDifference(architecture{"this peer", runtime.GOARCH})
			g.Warn(fmt.Sprintf("this peer and %s compute different values of the input %s from sample %d. %s", theirs.ID, input, sample, cmp.Or(rounding, inputsAdvice)))
		}
	}
}

// sampleHashes has the hashes of rows, by the name of the input and the index of the sample.
type sampleHashes map[string]map[int]uint32

type inputWatch struct {
	lastEpoch int
	isDone    bool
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

// difference returns the first input that is not random, and that another peer computes differently, or "".
func (w *inputWatch) difference(theirs sampleHashes) (input string, sample int) {
	for _, input := range slices.Sorted(maps.Keys(w.hashes)) {
		for _, sample := range slices.Sorted(maps.Keys(w.hashes[input])) {
			if hash, ok := theirs[input][sample]; ok && hash != w.hashes[input][sample] && w.repeats[input] >= minRepeats {
				return input, sample
			}
		}
	}
	return "", 0
}
