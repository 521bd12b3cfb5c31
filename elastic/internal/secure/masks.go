// Package secure adds up the vectors of several peers so that each learns only the sum.
//
// Each pair of peers shares a secret, from which both derive the same random words. One adds them to its vector and the
// other subtracts them, modulo 2³² or 2⁶⁴ (Bonawitz et al., "Practical secure aggregation", 2017). The masks cancel only in
// the sum over all peers; any other sum is uniformly random. So an ordinary all-reduce of integers can carry them.
//
// No mask is ever opened. If a peer dies the sum is lost, and its inputs must not enter another one, since the difference
// of the two would be the input of the dead peer. The caller sees to that.
//
//	masks.go  the keys of a view, and the masks that follow from them
//	sum.go    the protocol of one sum, as a state machine without I/O
//	scale.go  floats as integers, at a scale that the peers find together
//	refine.go further passes for the small elements that such a scale rounds away
//	run.go    runs that protocol on a communicator; narrow.go saves some of its bytes
package secure

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"fmt"

	"github.com/ringrun/ringrun/allreduce"
)

// A Key is one peer's X25519 key for one exchange.
type Key struct{ private *ecdh.PrivateKey }

// NewKey returns a random key.
func NewKey() (Key, error) {
	private, err := ecdh.X25519().GenerateKey(rand.Reader)
	return Key{private}, err
}

// Public returns what the other peers need for Agree.
func (k Key) Public() []byte { return k.private.PublicKey().Bytes() }

// Masks holds one peer's secrets with all others. It never uses a mask twice.
type Masks struct {
	rank    int
	secrets [][]byte // by rank; at this peer's own, one that no other peer knows
	sums    uint64   // that have begun
}

// Agree returns the Masks of a rank, from the public keys of all ranks. They cancel only among peers that pass the same
// context, which should cover the view and the model.
func (k Key) Agree(rank int, publics [][]byte, context []byte) (*Masks, error) {
	m := &Masks{rank: rank, secrets: make([][]byte, len(publics))}
	for other, public := range publics {
		var shared []byte
		theirs, err := ecdh.X25519().NewPublicKey(public)
		if err == nil {
			shared, err = k.private.ECDH(theirs)
		}
		if other == rank {
			shared = k.private.Bytes()
		}
		if err == nil {
			m.secrets[other], err = hkdf.Extract(sha256.New, shared, context)
		}
		if err != nil {
			return nil, fmt.Errorf("secure: the key of rank %d: %w", other, err)
		}
	}
	return m, nil
}

// streams are the sources of the masks of one sum, by rank.
type streams struct {
	rank    int
	sources []cipher.Stream
	block   [blockBytes / 8]uint64
}

// blockBytes is the size of the piece of a mask that is made at once. It stays in the first-level cache.
const blockBytes = 8 << 10

// next returns AES-256-CTR streams under new keys.
func (m *Masks) next() *streams {
	m.sums++
	s := &streams{rank: m.rank}
	for _, secret := range m.secrets {
		key, _ := hkdf.Expand(sha256.New, secret, fmt.Sprint("ringrun secure sum ", m.sums), 32) // cannot fail at this length
		block, _ := aes.NewCipher(key)                                                           // likewise
		s.sources = append(s.sources, cipher.NewCTR(block, make([]byte, aes.BlockSize)))
	}
	return s
}

// randomize replaces words by random ones that no other peer knows.
func (s *streams) randomize(words []uint64) {
	bytes := allreduce.Of(words).Bytes()
	s.sources[s.rank].XORKeyStream(bytes, bytes)
}

// mask adds the next words of all pairs' streams to a vector of uint32 or uint64.
func (s *streams) mask(words allreduce.Vector) {
	if words.Type() == allreduce.Uint32 {
		addMasks[uint32](s, words)
	} else {
		addMasks[uint64](s, words)
	}
}

func addMasks[W uint32 | uint64](s *streams, words allreduce.Vector) {
	perBlock := blockBytes / words.Type().Size()
	block := allreduce.Over(allreduce.Of(s.block[:]).Bytes(), words.Type())

	for rest := allreduce.Elements[W](words); len(rest) > 0; {
		part := rest[:min(len(rest), perBlock)]
		rest = rest[len(part):]
		mask := allreduce.Elements[W](block)[:len(part)]
		bytes := allreduce.Of(mask).Bytes()

		for other, source := range s.sources {
			if other == s.rank {
				continue
			}
			clear(bytes)
			source.XORKeyStream(bytes, bytes)

			if s.rank < other {
				for i := range part {
					part[i] += mask[i]
				}
			} else {
				for i := range part {
					part[i] -= mask[i]
				}
			}
		}
	}
}
