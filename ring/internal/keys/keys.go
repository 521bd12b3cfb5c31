// Package keys is the key schedule of encrypted links. A link may outlast what its cipher can safely encrypt under one
// key, so each direction renews its key by itself.
//
// As in TLS 1.3 (RFC 8446, section 7), HKDF derives a key, an IV and the next secret from each secret:
//
//	secret 0 ──▶ secret 1 ──▶ secret 2 ──▶ …
//	   ▼            ▼            ▼
//	key, IV 0    key, IV 1    key, IV 2
//
// The messages of one direction are numbered from 0. Message n has the key of generation n/perKey, and its nonce is
// that generation's IV xor n. A renewal therefore needs no message of its own, and cannot get lost.
package keys

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/binary"

	"golang.org/x/crypto/chacha20poly1305"
)

// A Cipher is one of the AEADs of TLS 1.3.
type Cipher int

const (
	// AES128GCM is the fastest cipher on processors with AES instructions.
	AES128GCM Cipher = iota
	// ChaCha20Poly1305 is the fastest on the others.
	ChaCha20Poly1305
)

const (
	// SecretBytes is the size of a secret.
	SecretBytes = sha256.Size
	// TagBytes is how much longer a message gets when it is sealed.
	TagBytes = 16

	nonceBytes = 12
)

// A Key is one generation of the keys of one direction. One goroutine at a time may use it.
type Key struct {
	// Generation is the number of renewals that have led to this key.
	Generation uint64

	cipher     Cipher
	aead       cipher.AEAD
	iv         [nonceBytes]byte
	nextSecret []byte
	nonce      [nonceBytes]byte // a buffer, which saves an allocation for each message
}

// First returns the key of generation 0. No other direction or connection may have the same secret.
func First(c Cipher, secret []byte) *Key {
	k := &Key{
		cipher:     c,
		iv:         [nonceBytes]byte(expand(secret, "iv", nonceBytes)),
		nextSecret: expand(secret, "next", SecretBytes),
	}
	if c == ChaCha20Poly1305 {
		k.aead = must(chacha20poly1305.New(expand(secret, "key", chacha20poly1305.KeySize)))
	} else {
		k.aead = must(cipher.NewGCM(must(aes.NewCipher(expand(secret, "key", 16)))))
	}
	return k
}

// Next returns the key of the following generation.
func (k *Key) Next() *Key {
	next := First(k.cipher, k.nextSecret)
	next.Generation = k.Generation + 1
	return next
}

// Open verifies and decrypts the message of a number, and appends it to dst. dst may be sealed[:0]. If the message is
// not authentic, nothing of it remains in dst.
func (k *Key) Open(dst, sealed []byte, number uint64) ([]byte, error) {
	return k.aead.Open(dst, k.nonceOf(number), sealed, nil)
}

func (k *Key) nonceOf(number uint64) []byte {
	k.nonce = k.iv
	counter := k.nonce[nonceBytes-8:]
	binary.BigEndian.PutUint64(counter, binary.BigEndian.Uint64(counter)^number)
	return k.nonce[:]
}

// A Sequence numbers the messages of one direction, and renews their key. The sender seals with it. A receiver that
// gets all messages in order opens them with a Sequence of its own.
type Sequence struct {
	key    *Key
	perKey uint64
	count  uint64
}

// NewSequence returns a Sequence that begins with a key of generation 0, and renews it after perKey messages.
func NewSequence(first *Key, perKey uint64) *Sequence {
	return &Sequence{key: first, perKey: perKey}
}

// Count returns how many messages have been sealed or opened, which is also the number of the next one.
func (s *Sequence) Count() uint64 { return s.count }

// Seal encrypts the next message, and appends it to dst.
func (s *Sequence) Seal(dst, message []byte) []byte {
	number := s.advance()
	return s.key.aead.Seal(dst, s.key.nonceOf(number), message, nil)
}

// Open is Key.Open for the next message. After an error the Sequence must not be used any more.
func (s *Sequence) Open(dst, sealed []byte) ([]byte, error) {
	number := s.advance()
	return s.key.Open(dst, sealed, number)
}

// advance takes the next number, and renews the key if that is due.
func (s *Sequence) advance() uint64 {
	number := s.count
	s.count++
	if number/s.perKey > s.key.Generation {
		s.key = s.key.Next()
	}
	return number
}

func expand(secret []byte, label string, size int) []byte {
	return must(hkdf.Expand(sha256.New, secret, label, size))
}

// must is for functions that fail only if a constant size is wrong.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
