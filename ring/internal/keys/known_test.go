package keys

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"encoding/hex"
	"math"
	"testing"
)

// Both ends of a link share this package, so a wrong schedule would still work between them. The answers in this file were
// computed from docs/internals/protocol.md, with Python's hmac and the ciphers of its package cryptography. If one changes,
// so has the wire format.
const (
	knownSecret  = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"
	knownAESKey  = "0ec8144dab4f89ddc4df9a06db694266"
	knownIV      = "3ca2eab764858bd44c540795"
	knownMessage = "gradient"
)

func unhex(s string) []byte { return must(hex.DecodeString(s)) }

// TestKnownAnswers checks keys, IVs, nonces and renewals by the message that a Sequence seals under some numbers.
//
// Promise: encryption.
func TestKnownAnswers(t *testing.T) {
	for _, tt := range []struct {
		cipher         Cipher
		perKey, number uint64
		sealed         string
	}{
		{AES128GCM, 1 << 20, 0, "9f579ce2602641c929f820fc1cf3092b2826176fbf95a9cf"},
		{AES128GCM, 1 << 20, 1, "2b8eabbd0804e7ffc1027ee3afad6ac00ba36a894c5e3fb3"},
		{AES128GCM, 1 << 20, 256, "09b147f53ceb4523942c1afc19ed4c13f2899159385817e3"},
		{AES128GCM, 1 << 20, 65536, "8df0ed7e9a625d65d58cff9faa918bf7516b9b84490ea91d"},
		{AES128GCM, 3, 2, "535e0651558388e087cbfaf10af5de26df16a00e0fbd7a2c"},
		{AES128GCM, 3, 3, "3c4b51ed2357f2d8d061ff3f4ab26f3f8edb94f23af2d550"},
		{AES128GCM, 3, 6, "d5843207e72c59ec05c98b4fa005a7215a000cbf9c024576"},
		{AES128GCM, 1, 300, "449d1321070704877d0ae6f81e746005aace0d2af7c3bef9"},
		{ChaCha20Poly1305, 1 << 20, 0, "53076c53303a439476a5af9c0a74b0d618b67f73d7729fe7"},
		{ChaCha20Poly1305, 1 << 20, 1, "ac1105cbcc5cb44b8bf16088b7e96057481df8c44c33ef1d"},
		{ChaCha20Poly1305, 1 << 20, 256, "45b1f90f456bd2cc3d9c1d26b07299c7fe9ff1e7b5e190f9"},
		{ChaCha20Poly1305, 1 << 20, 65536, "93072ac23097d1def27972bb7a4c80cfe738d58aafd613e0"},
		{ChaCha20Poly1305, 3, 2, "745835da35cfb5ecc3526e33a7568de90c63206c3d61b5f2"},
		{ChaCha20Poly1305, 3, 3, "3e03623dde44e8f39244c98b5e02424761c612017e4728e5"},
		{ChaCha20Poly1305, 3, 6, "e0e09c64a137650cc1a736e02a985c17b9ca9243c64e5424"},
		{ChaCha20Poly1305, 1, 300, "3f26ceed8c4af79ae6b1a4a1cf6ec5e0ae7830fa738c2878"},
	} {
		sender := NewSequence(First(tt.cipher, unhex(knownSecret)), tt.perKey)
		receiver := NewSequence(First(tt.cipher, unhex(knownSecret)), tt.perKey)
		for range tt.number {
			if _, err := receiver.Open(nil, sender.Seal(nil, nil)); err != nil {
				t.Fatalf("%+v: an earlier message: %v", tt, err)
			}
		}

		if got := hex.EncodeToString(sender.Seal(nil, []byte(knownMessage))); got != tt.sealed {
			t.Errorf("%+v: sealed as %s", tt, got)
		}
		if got, err := receiver.Open(nil, unhex(tt.sealed)); string(got) != knownMessage {
			t.Errorf("%+v: opens as %q, %v", tt, got, err)
		}
	}
}

// TestEveryBitOfTheNumberCounts lets a Sequence count across each power of two. A nonce or a counter that lacks a bit would
// repeat there.
//
// Promise: encryption.
func TestEveryBitOfTheNumberCounts(t *testing.T) {
	oracle := must(cipher.NewGCM(must(aes.NewCipher(unhex(knownAESKey)))))
	for bit := range 64 {
		sender := NewSequence(First(AES128GCM, unhex(knownSecret)), math.MaxUint64)
		sender.count = 1<<bit - 1

		for _, number := range []uint64{1<<bit - 1, 1 << bit, 1<<bit + 1} {
			nonce := unhex(knownIV)
			for i := range 8 {
				nonce[len(nonce)-1-i] ^= byte(number >> (8 * i))
			}

			want := oracle.Seal(nil, nonce, []byte(knownMessage), nil)
			if got := sender.Seal(nil, []byte(knownMessage)); !bytes.Equal(got, want) {
				t.Fatalf("message %#x is sealed as %x, want %x", number, got, want)
			}
			if _, err := sender.key.Open(nil, want, number); err != nil {
				t.Fatalf("message %#x does not open: %v", number, err)
			}
		}
	}
}
