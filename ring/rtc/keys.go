package rtc

import (
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/ringrun/ringrun/ring/internal/keys"
)

// Keys that are renewed. pion cannot change the keys of SRTP, and a link may outlast what AES-GCM can
// safely encrypt under one key. So each packet is sealed once more inside SRTP, and security does not
// depend on how much SRTP has encrypted.
//
// Offer and answer carry X25519 keys, which yield a secret for each direction; package keys has the schedule.
// Replays are left to SRTP; the stream tolerates them too.

// keyPackets is how many packets one key seals: half of what RFC 9001 allows for packets of any size.
const keyPackets = 1 << 22

// agreeOnKeys returns the ciphers for both directions of a connection. remote is the other end's
// public key in hex, and perKey is the number of packets after which both ends renew a key.
func agreeOnKeys(own *ecdh.PrivateKey, remote string, perKey uint64) (*keys.Sequence, *opener, error) {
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

	first := func(from, to *ecdh.PublicKey) *keys.Key {
		direction := fmt.Sprintf("ringrun rtc %x to %x", from.Bytes(), to.Bytes())
		return keys.First(keys.AES128GCM, must(hkdf.Key(sha256.New, shared, nil, direction, keys.SecretBytes)))
	}
	o := &opener{perKey: perKey, oldest: first(other, own.PublicKey())}
	o.newest = o.oldest
	return keys.NewSequence(first(own.PublicKey(), other), perKey), o, nil
}

// An opener decrypts the packets of one direction. It accepts them as late and as early as SRTP does.
type opener struct {
	perKey  uint64
	highest uint64    // the highest number of an authentic packet
	newest  *keys.Key // the key of that packet
	oldest  *keys.Key // the key of a packet that replayPackets others have overtaken
}

// maxMissed is how many packets in a row a receiver of SRTP can miss.
const maxMissed = 1 << 15

// open appends the decrypted packet to dst. A packet that it refuses leaves the opener unchanged.
func (o *opener) open(dst, sealed []byte, number uint64) (packet []byte, ok bool) {
	generation := number / o.perKey
	if generation < o.oldest.Generation || number > o.highest+maxMissed {
		return nil, false
	}

	k := o.newest
	if generation < k.Generation {
		k = o.oldest
	}
	for k.Generation < generation {
		k = k.Next()
	}
	packet, err := k.Open(dst, sealed, number)
	if err != nil {
		return nil, false
	}

	if number > o.highest {
		o.highest = number
		o.newest = k
	}
	for (o.oldest.Generation+1)*o.perKey+replayPackets <= o.highest {
		o.oldest = o.oldest.Next()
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
