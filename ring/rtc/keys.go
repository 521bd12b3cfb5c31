package rtc

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
)

// Keys that are renewed. pion cannot change the keys of SRTP, and a link may outlast what AES-GCM can
// safely encrypt under one key. So each packet is sealed once more inside SRTP, and security does not
// depend on how much SRTP has encrypted.
//
// Offer and answer carry X25519 keys, which yield a secret for each direction. As in TLS 1.3, HKDF
// derives a key and the next secret from each secret:
//
//	secret 0 ──▶ secret 1 ──▶ secret 2 ──▶ …
//	   ▼            ▼            ▼
//	 key 0        key 1        key 2
//
// Packet n has the nonce n and the key of generation n/keyPackets. A renewal therefore needs no
// message, and cannot get lost. Replays are left to SRTP; the stream tolerates them too.

const (
	// keyPackets is how many packets one key seals: half of what RFC 9001 allows for packets of any size.
	keyPackets = 1 << 22

	keyBytes = 16
)

// A key is one generation of the keys of one direction.
type key struct {
	generation uint64
	aead       cipher.AEAD
	nextSecret []byte
	nonce      [12]byte // a buffer, which saves an allocation for each packet
}

func newKey(generation uint64, secret []byte) *key {
	block := must(aes.NewCipher(must(hkdf.Expand(sha256.New, secret, "key", keyBytes))))
	return &key{
		generation: generation,
		aead:       must(cipher.NewGCM(block)),
		nextSecret: must(hkdf.Expand(sha256.New, secret, "next", sha256.Size)),
	}
}

func (k *key) next() *key { return newKey(k.generation+1, k.nextSecret) }

func (k *key) nonceOf(number uint64) []byte {
	binary.BigEndian.PutUint64(k.nonce[4:], number)
	return k.nonce[:]
}

// agreeOnKeys returns the ciphers for both directions of a connection. remote is the other end's
// public key in hex, and perKey is the number of packets after which both ends renew a key.
func agreeOnKeys(own *ecdh.PrivateKey, remote string, perKey uint64) (*sealer, *opener, error) {
	raw, err := hex.DecodeString(remote)
	if err != nil {
		return nil, nil, err
	}
	other, err := ecdh.X25519().NewPublicKey(raw)
	if err != nil {
		return nil, nil, err
	}
	shared, err := own.ECDH(other)
	if err != nil {
		return nil, nil, err
	}

	first := func(from, to *ecdh.PublicKey) *key {
		direction := fmt.Sprintf("ringrun rtc %x to %x", from.Bytes(), to.Bytes())
		return newKey(0, must(hkdf.Key(sha256.New, shared, nil, direction, sha256.Size)))
	}
	s := &sealer{perKey: perKey, key: first(own.PublicKey(), other)}
	o := &opener{perKey: perKey, oldest: first(other, own.PublicKey())}
	o.newest = o.oldest
	return s, o, nil
}

// A sealer numbers and encrypts the packets of one direction.
type sealer struct {
	perKey uint64
	sealed uint64 // the number of the next packet
	key    *key
}

// seal appends the encrypted packet to dst, and returns its number too.
func (s *sealer) seal(dst, packet []byte) (sealed []byte, number uint64) {
	number = s.sealed
	s.sealed++
	if number/s.perKey > s.key.generation {
		s.key = s.key.next()
	}
	return s.key.aead.Seal(dst, s.key.nonceOf(number), packet, nil), number
}

// An opener decrypts the packets of one direction. It accepts them as late and as early as SRTP does.
type opener struct {
	perKey  uint64
	highest uint64 // the highest number of an authentic packet
	newest  *key   // the key of that packet
	oldest  *key   // the key of a packet that replayPackets others have overtaken
}

// maxMissed is how many packets in a row a receiver of SRTP can miss.
const maxMissed = 1 << 15

// open appends the decrypted packet to dst. A packet that it refuses leaves the opener unchanged.
func (o *opener) open(dst, sealed []byte, number uint64) (packet []byte, ok bool) {
	generation := number / o.perKey
	if generation < o.oldest.generation || number > o.highest+maxMissed {
		return nil, false
	}

	k := o.newest
	if generation < k.generation {
		k = o.oldest
	}
	for k.generation < generation {
		k = k.next()
	}
	packet, err := k.aead.Open(dst, k.nonceOf(number), sealed, nil)
	if err != nil {
		return nil, false
	}

	if number > o.highest {
		o.highest = number
		o.newest = k
	}
	for (o.oldest.generation+1)*o.perKey+replayPackets <= o.highest {
		o.oldest = o.oldest.next()
	}
	return packet, true
}

// must is for functions that fail only if a constant size is wrong.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
