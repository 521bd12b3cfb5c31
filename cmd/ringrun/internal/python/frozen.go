package python

import (
	"strconv"
	"strings"
)

// A newcomer sends hashes of the tensors that are not trained, and its preview leaves out those that it has already.
// Neighbours share a hash if there are more than maxHashes, so that the request stays short.
const maxHashes = 128

// hashOf returns which hash covers a tensor, or -1 for a trained one and for the averaged buffers.
func (m *model) hashOf(i int) int {
	trained := len(m.adapter.Params)
	if i < trained || (m.buffers != nil && i == len(m.weights)-1) {
		return -1
	}
	return (i - trained) * maxHashes / (len(m.weights) - trained)
}

// hashFrozen returns these hashes, for a query. Any goroutine may call it.
func (m *model) hashFrozen() string {
	var hashes [maxHashes]uint64
	for i, a := range m.weights {
		if k := m.hashOf(i); k >= 0 {
			hashes[k] = 31*hashes[k] + vector(a).Hash()
		}
	}

	words := make([]string, maxHashes)
	for k, hash := range hashes {
		words[k] = strconv.FormatUint(hash, 36)
	}
	return strings.Join(words, ".")
}

// equalTensors returns the numbers of the tensors that are equal in a model with these hashes.
func (m *model) equalTensors(hashes string) map[int]bool {
	theirs := strings.Split(hashes, ".")
	if len(theirs) != maxHashes {
		return map[int]bool{}
	}

	mine := strings.Split(m.hashFrozen(), ".")
	equal := map[int]bool{}
	for i := range m.weights {
		if k := m.hashOf(i); k >= 0 && mine[k] == theirs[k] {
			equal[i] = true
		}
	}
	return equal
}
