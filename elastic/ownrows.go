package elastic

import (
	"context"
	"fmt"
	"slices"
	"sync"
)

// A loop that cuts its own batches usually gives each rank a slice of one shuffled order. If the peers shuffle differently,
// their slices overlap. Each peer remembers the hashes of its rows until one comes again, which is about an epoch, and
// rank 0 compares its own with those of another.
//
// The result is only a warning: peers that draw their samples independently on purpose look the same.

const (
	// watchedRows limits the hashes that a peer keeps.
	watchedRows = 8192

	// leastOverlap rules out chance. If data has equal rows or a new epoch has begun, a row is as likely to come again on its
	// own peer as on the other, so this many in a row have a probability of 2⁻¹².
	leastOverlap = 12
)

// NoteRows is for adapters, which call it after each pass of a loop without Shards. hashes returns a hash of each row of the
// inputs. It is called only in the first passes of a run.
func NoteRows(g *Group, hashes func() []uint32) {
	w := &g.ownRows
	if w.isDone || g.sampler.State != nil || !ExpectsPeers(g) {
		return
	}
	if w.passes == 0 && g.sampler.Steps > 0 { // this peer does not know where the epoch began
		w.isDone = true
		return
	}

	wasFull := w.isFull
	if !w.isFull {
		w.add(hashes())
	}

	// Compare at growing intervals, since the run may end at any time.
	w.passes++
	if w.passes < 4 || w.passes&(w.passes-1) != 0 {
		return
	}
	w.isDone = wasFull
	if g.Rank() == 0 && g.Size() > 1 {
		compareRows(g, w)
	}
}

func compareRows(g *Group, w *rowWatch) {
	ctx, cancel := context.WithTimeout(context.Background(), inputsTimeout)
	defer cancel()
	theirs := fetchCommon(ctx, &g.member)
	if theirs == nil {
		return
	}

	if rows, passes := overlap(w.published(), theirs.Rows); rows >= leastOverlap && passes > 1 {
		w.isDone = true
		g.Warn(fmt.Sprintf("this peer and %s have trained on at least %d of the same rows in their first %d passes, before either has repeated one. If they are meant to divide each epoch, "+
			"they shuffle differently: shuffle with rand.New(rand.NewSource(seed)) and one seed, or take the samples from Group.Shards", theirs.ID, rows, passes))
	}
}

// overlap counts the rows that two peers have in common, in the passes that both have recorded. A whole batch counts as one
// row, since a program may shuffle only the order of its batches.
func overlap(a, b [][]uint32) (rows, passes int) {
	passes = min(len(a), len(b))
	inA := slices.Concat(a[:passes]...)
	slices.Sort(inA)

	for _, batch := range b[:passes] {
		common := 0
		for _, row := range batch {
			if _, found := slices.BinarySearch(inA, row); found {
				common++
			}
		}
		if common == len(batch) {
			common = 1
		}
		rows += common
	}
	return rows, passes
}

// A rowWatch has the rows of a peer's first passes, none of which is there twice.
type rowWatch struct {
	passes int
	seen   map[uint32]bool
	isFull bool
	isDone bool

	mu     sync.Mutex // guards byPass against the goroutines that answer other peers
	byPass [][]uint32
}

func (w *rowWatch) add(rows []uint32) {
	if w.seen == nil {
		w.seen = map[uint32]bool{}
	}
	w.isFull = len(rows) == 0 || len(w.seen)+len(rows) > watchedRows
	for _, row := range rows {
		w.isFull = w.isFull || w.seen[row]
		w.seen[row] = true
	}
	if w.isFull {
		w.seen = nil
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.byPass = append(w.byPass, rows)
}

// published returns the rows of each pass. Any goroutine may call it.
func (w *rowWatch) published() [][]uint32 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.byPass)
}
