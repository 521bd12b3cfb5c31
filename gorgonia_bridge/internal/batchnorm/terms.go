// Package batchnorm has what batch norm needs to span the parts of a divided batch. SyncBatchNorm of a Bridge and the
// machines of a Ring both use it.
package batchnorm

import "slices"

// Moments are the statistics of some rows: the number of elements in a channel, the mean of each channel, and each
// channel's sum of squared deviations from that. They are float64, whatever the type of the elements.
type Moments []float64

// Merge adds the moments of other rows (Chan, Golub, LeVeque, 1979). The float64 conversions prevent fused multiply-adds,
// so it rounds alike on all processors.
func (m Moments) Merge(other Moments) {
	own, theirs := m[0], other[0]
	if theirs == 0 {
		return
	}

	count := own + theirs
	means, squares := Halves(m)
	otherMeans, otherSquares := Halves(other)
	for c := range means {
		away := otherMeans[c] - means[c]
		means[c] += float64(away * theirs / count)
		squares[c] += otherSquares[c] + float64(float64(away*away)*own*theirs/count)
	}
	m[0] = count
}

// MergePeers replaces this peer's moments by those of all peers. sum is an all-reduce. Each peer fills only its own part
// of a zero vector, and merges the parts in the order of the ranks. That loses no precision, and gives the same result
// on all peers.
func (m Moments) MergePeers(rank, peers int, sum func([]float64) error) error {
	return m.MergePeersIn(make([]float64, peers*len(m)), rank, sum)
}

// MergePeersIn is MergePeers with memory for that vector, which has the length of m for each peer.
func (m Moments) MergePeersIn(all []float64, rank int, sum func([]float64) error) error {
	clear(all)
	copy(all[rank*len(m):], m)
	if err := sum(all); err != nil {
		return err
	}

	clear(m)
	for part := range slices.Chunk(all, len(m)) {
		m.Merge(part)
	}
	return nil
}

// NewTerms returns what batch norm sums over no rows. In the forward pass its terms are Moments. In the backward pass they are
// the count, the sums of the gradient dy, and the sums of dy·(x - mean).
func NewTerms(channels int) []float64 { return make([]float64, 1+2*channels) }

// Halves returns the two numbers for each channel that follow the count in the terms.
func Halves(terms []float64) (first, second []float64) {
	channels := len(terms) / 2
	return terms[1 : 1+channels], terms[1+channels:]
}
