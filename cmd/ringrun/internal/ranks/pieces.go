package ranks

import (
	"context"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
)

// A sharded model waits for each of its all-gathers and reduce-scatters. So the script cuts them into pieces, and copies
// some while the network carries others. Each piece is a request, whose tag counts from 0. The ranks agree only on the
// first, and each further piece starts as soon as the one before it has started, so that pieces cost no round trips.

// A piece is a request of the kind kindReduceScatter or kindAllGather. Its region has an equal part for each rank.
type piece struct {
	// started is closed when the piece has its place among the collectives of the ring, or when refusal is set.
	started chan struct{}
	// refusal is why the collective does not take place. All its pieces fail with it.
	refusal error
}

func newPiece() *piece { return &piece{started: make(chan struct{})} }

// run carries out the piece, and returns the length of its output. previous has started, or is nil for the first piece
// of a collective.
func (p *piece) run(ctx context.Context, g *group, previous *piece, r *request, memory []byte) (int, error) {
	switch {
	case g == nil:
		p.refusal = errNoGroup
	case previous == nil:
		_, p.refusal = g.agree(ctx, call{text: r.text})
	default:
		p.refusal = previous.refusal
	}
	if p.refusal != nil {
		close(p.started)
		return 0, p.refusal
	}

	if r.kind == kindAllGather {
		return len(memory), p.allGather(ctx, g, memory)
	}
	return p.reduceScatter(ctx, g, r, memory[:r.input])
}

// await lets the next piece start, and waits for the work of this one.
func (p *piece) await(ctx context.Context, work *allreduce.Work) error {
	close(p.started)
	return work.Wait(ctx)
}

// allGather fills memory with the parts of all ranks. This rank's part is at its start.
func (p *piece) allGather(ctx context.Context, g *group, memory []byte) error {
	length := len(memory) / len(g.positions)
	copy(memory[g.comm.Rank()*length:], memory[:length])
	if err := p.await(ctx, g.comm.StartAllGather(allreduce.Of(memory), nil)); err != nil {
		return err
	}

	moveParts(memory, g.ranksByPosition())
	return nil
}

// reduceScatter leaves the reduction of this rank's part at the start of memory, and returns its length.
func (p *piece) reduceScatter(ctx context.Context, g *group, r *request, memory []byte) (int, error) {
	length := len(memory) / len(g.positions)
	moveParts(memory, g.positions)
	if err := p.await(ctx, g.comm.StartReduceScatter(allreduce.Over(memory, r.element), r.op, nil)); err != nil {
		return 0, err
	}
	return copy(memory, memory[g.comm.Rank()*length:][:length]), nil
}

// ranksByPosition returns the inverse of g.positions.
func (g *group) ranksByPosition() []int {
	ranks := make([]int, len(g.positions))
	for rank, position := range g.positions {
		ranks[position] = rank
	}
	return ranks
}

// moveParts moves part i of memory to the place targets[i]. It works in place, since a copy of each piece would keep the
// garbage collector busy.
func moveParts(memory []byte, targets []int) {
	length := len(memory) / len(targets)
	targets = slices.Clone(targets)
	for i := range targets {
		for targets[i] != i {
			j := targets[i]
			swapBytes(memory[i*length:][:length], memory[j*length:][:length])
			targets[i], targets[j] = targets[j], j
		}
	}
}

func swapBytes(a, b []byte) {
	var kept [4096]byte
	for len(a) > 0 {
		n := copy(kept[:], a)
		copy(a, b[:n])
		copy(b, kept[:n])
		a, b = a[n:], b[n:]
	}
}
