package reach

import (
	"crypto/rand"
	"crypto/subtle"
)

// A noise makes blocks that a tunnel cannot compress, even if it remembers all earlier ones. Each block is the XOR of two
// parts of some random bytes, at another distance. A random generator would be slower than a fast network.
type noise struct {
	random []byte // twice as long as block
	block  []byte
	count  int
}

func newNoise(size int) *noise {
	n := &noise{random: make([]byte, 2*size), block: make([]byte, size)}
	rand.Read(n.random) // never fails
	return n
}

// next returns a new block, which is valid until the next call.
func (n *noise) next() []byte {
	size := len(n.block)
	distance := 1 + n.count%size
	n.count++

	subtle.XORBytes(n.block, n.random[:size], n.random[distance:])
	return n.block
}
