package rtc

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
)

// A sealed channel encrypts messages before DTLS does. The DTLS that WebRTC brings
// along draws the nonces of AES-GCM at random, 64 bits for each packet: a link that
// is fast and lives for days uses one twice, and then packets can be forged. Here
// they are counted, which also shows what is left out, repeated or moved.
//
// The key of each direction is made for this link alone, by X25519 with keys that
// travel in the offer and in the answer, as the fingerprints do.
type sealed struct {
	channel
	in, out cipher.AEAD

	read uint64 // messages; it belongs to the reader, as buf does
	buf  []byte

	mu   sync.Mutex // guards the fields below: the reader of frames writes, too: credit
	sent uint64
	msg  []byte
}

// sealBytes is what a seal adds to a message.
const sealBytes = 16

// errSeal reports a message that the other end has not sent, or not now.
var errSeal = errors.New("rtc: somebody between the two has changed what was sent")

func newKey() *ecdh.PrivateKey {
	k, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		panic(err) // rand.Reader never fails
	}
	return k
}

// seal returns ch under keys that only the owners of the two keys can know.
func seal(ch channel, own *ecdh.PrivateKey, other []byte) (*sealed, error) {
	theirs, err := ecdh.X25519().NewPublicKey(other)
	if err != nil {
		return nil, fmt.Errorf("rtc: key of the peer: %w", err)
	}
	secret, err := own.ECDH(theirs)
	if err != nil {
		return nil, fmt.Errorf("rtc: key of the peer: %w", err)
	}
	s := &sealed{channel: ch, buf: make([]byte, messageBytes+sealBytes+1)} // one more, to see what is too long
	if s.out, err = cipherFrom(secret, own.PublicKey().Bytes(), other); err != nil {
		return nil, err
	}
	s.in, err = cipherFrom(secret, other, own.PublicKey().Bytes())
	return s, err
}

// cipherFrom returns the cipher for what one end sends to the other.
func cipherFrom(secret, from, to []byte) (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, secret, append(from[:len(from):len(from)], to...), "ringrun rtc link", 16)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// nonce is the number of a message, and label what is not encrypted of it.
func nonce(n uint64) []byte { return binary.BigEndian.AppendUint64(make([]byte, 4, 12), n) }

func label(text bool) []byte {
	if text {
		return []byte{1}
	}
	return []byte{0}
}

// WriteDataChannel numbers messages in the order in which they travel.
func (s *sealed) WriteDataChannel(p []byte, text bool) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.msg = s.out.Seal(s.msg[:0], nonce(s.sent), p, label(text))
	s.sent++
	if _, err := s.channel.WriteDataChannel(s.msg, text); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (s *sealed) ReadDataChannel(p []byte) (n int, text bool, err error) {
	n, text, err = s.channel.ReadDataChannel(s.buf)
	if err != nil {
		return 0, text, err
	}
	if n > len(p)+sealBytes {
		return 0, text, fmt.Errorf("rtc: message of %d bytes, at most %d", n-sealBytes, len(p))
	}
	msg, err := s.in.Open(p[:0], nonce(s.read), s.buf[:n], label(text))
	if err != nil {
		return 0, text, errSeal
	}
	s.read++
	return len(msg), text, nil
}
