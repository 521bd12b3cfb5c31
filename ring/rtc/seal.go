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

// A sealed channel is a data channel with a second layer of AES-GCM, inside DTLS. The DTLS
// of pion draws a random 64-bit nonce for each packet: a fast link that lives for days
// repeats one, and then packets can be forged. Here the nonce is a counter, which also
// exposes dropped, replayed and reordered messages.
//
// Each direction of each link has its own key, derived by X25519 from public keys that
// travel in the offer and in the answer, as the fingerprints do.
type sealed struct {
	channel
	in, out cipher.AEAD

	read uint64 // count of messages; only the reader uses it and buf
	buf  []byte

	mu   sync.Mutex // guards the fields below: the reader of frames also writes, to return credit
	sent uint64
	msg  []byte
}

// sealBytes is the size of the authentication tag of a message.
const sealBytes = 16

// errSeal reports a message that is forged, replayed or out of order.
var errSeal = errors.New("rtc: a message was altered between the two peers")

func newKey() *ecdh.PrivateKey {
	k, err := ecdh.X25519().GenerateKey(rand.Reader)
	if err != nil {
		panic(err) // rand.Reader never fails
	}
	return k
}

// seal wraps ch, with keys derived from our private key and the other end's public key.
func seal(ch channel, own *ecdh.PrivateKey, other []byte) (*sealed, error) {
	theirs, err := ecdh.X25519().NewPublicKey(other)
	if err != nil {
		return nil, fmt.Errorf("rtc: key of the peer: %w", err)
	}
	secret, err := own.ECDH(theirs)
	if err != nil {
		return nil, fmt.Errorf("rtc: key of the peer: %w", err)
	}
	s := &sealed{channel: ch, buf: make([]byte, messageBytes+sealBytes+1)} // one more, to detect an oversized message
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

// nonce returns the nonce of message number n.
func nonce(n uint64) []byte { return binary.BigEndian.AppendUint64(make([]byte, 4, 12), n) }

// label returns the associated data of a message, which authenticates its type.
func label(text bool) []byte {
	if text {
		return []byte{1}
	}
	return []byte{0}
}

// WriteDataChannel encrypts and writes under one lock, so that nonces are in wire order.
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
