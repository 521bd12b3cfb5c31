package python

import (
	"cmp"
	"math"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic"
)

// A ballot is what one peer states about a backward pass. The ballots of all peers travel with the gradients. If they are
// regular, the mean is the gradient of the whole batch. Otherwise the scripts decide what to do; see ballots.py.
type ballot [ballotFields]float64

// The fields of a ballot. Those from ballotBatch on must be equal on all peers.
const (
	ballotFrom    = iota // the first offset in the batch that the peer has computed
	ballotTo             // the offset after its last
	ballotAmount         // by how much its loss is divided, such as a number of tokens
	ballotFlags          // anything unusual
	ballotPattern        // a hash of the terms of its loss; 0 if it has no samples
	ballotBatch          // a hash that identifies the batch
	ballotBuffers        // a hash of what its forward pass has changed in the model
	ballotFields
)

// A claim describes the batch of a step, and this peer's weight in it.
type claim struct {
	Weight, Mine, Total float64 // of this pass, of all passes of this peer, and of all peers
	More                bool    // another pass comes before the update
	Last                bool    // the batch is the last of its epoch

	Epoch, First, Size int // the batch has Size positions of an Epoch from First on
}

// votes returns a vector with this ballot at a rank and zeros elsewhere, whose sum over the peers has all ballots.
func (b ballot) votes(rank, peers int) []float64 {
	all := make([]float64, peers*ballotFields)
	copy(all[rank*ballotFields:], b[:])
	return all
}

// public returns what the other peers may see of a ballot in a step that has this communicator, and this weight of the peer.
func (b ballot) public(c *allreduce.Comm, weight float64) ballot {
	if weight == 0 { // the step may have been dropped
		b[ballotTo] = b[ballotFrom]
	}
	if weight == 0 || c.Delegates() {
		b[ballotAmount] = 0
	}
	return b
}

// ownAmount returns the amount of this peer's ballot after its last pass. A sum of class weights depends on the labels, so
// with a secure sum the amounts are masked like the loss.
func (p *peer) ownAmount() (float64, error) {
	if p.claim.More {
		return 0, nil
	}
	return p.script.request.Ballot[ballotAmount], nil
}

// readBallots splits that sum. It brings the numbers of other peers into their range.
func readBallots(sum []float64, c claim) []ballot {
	all := make([]ballot, len(sum)/ballotFields)
	for rank := range all {
		b := &all[rank]
		for i := range b {
			if x := sum[rank*ballotFields+i]; x > 0 && !math.IsInf(x, 0) {
				b[i] = x
			}
		}
		b[ballotTo] = min(math.Floor(b[ballotTo]), float64(c.Size))
		b[ballotFrom] = min(math.Floor(b[ballotFrom]), b[ballotTo])
	}
	return all
}

// regular reports whether the peers agree, and have computed so many samples of the batch, each once.
func regular(all []ballot, due int) bool {
	byOffset := func(a, b ballot) int { return cmp.Compare(a[ballotFrom], b[ballotFrom]) }
	if !slices.IsSortedFunc(all, byOffset) {
		all = slices.SortedFunc(slices.Values(all), byOffset)
	}

	var covered, end, pattern float64
	for _, b := range all {
		if b[ballotFlags] != 0 || b[ballotBatch] != all[0][ballotBatch] || b[ballotBuffers] != all[0][ballotBuffers] {
			return false
		}
		if b[ballotFrom] == b[ballotTo] {
			continue
		}
		if b[ballotFrom] < end || (covered > 0 && b[ballotPattern] != pattern) {
			return false
		}
		covered += b[ballotTo] - b[ballotFrom]
		end = b[ballotTo]
		pattern = b[ballotPattern]
	}
	return due > 0 && covered == float64(due)
}

// count adds the result of the ballots to the means.
func (p *peer) count(m *means, all []ballot) {
	c := p.claim
	due, ends := p.due(c.Epoch, c.First, c.Size)
	m.Excused, m.Ends = c.Size-due, ends

	m.Peers = len(all)
	for _, b := range all {
		m.Amount += number(b[ballotAmount])
	}
	if !regular(all, due) {
		m.Odd = all
	}
}

// consumed returns the positions that each peer has computed.
func consumed(all []ballot, c claim) elastic.GuidedBatch {
	batch := elastic.GuidedBatch{Epoch: c.Epoch, First: c.First, Size: c.Size, Parts: make([][]int, len(all))}
	for rank, b := range all {
		from, to := int(b[ballotFrom]), int(b[ballotTo])
		part := make([]int, 0, to-from)
		for offset := from; offset < to; offset++ {
			part = append(part, c.First+offset)
		}
		batch.Parts[rank] = part
	}
	return batch
}
