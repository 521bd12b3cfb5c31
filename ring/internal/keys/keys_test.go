package keys

import (
	"bytes"
	"fmt"
	"testing"
)

var secret = bytes.Repeat([]byte{7}, SecretBytes)

// Each message opens under its own number and generation, and under no other.
func TestSchedule(t *testing.T) {
	const perKey, messages = 3, 10
	for _, c := range []Cipher{AES128GCM, ChaCha20Poly1305} {
		sender := NewSequence(First(c, secret), perKey)
		receiver := NewSequence(First(c, secret), perKey)

		for number := range uint64(messages) {
			message := fmt.Append(nil, "message ", number)
			sealed := sender.Seal(nil, message)
			if got, err := receiver.Open(nil, sealed); err != nil || !bytes.Equal(got, message) {
				t.Fatalf("cipher %d: message %d opens as %q, %v", c, number, got, err)
			}

			for key := First(c, secret); key.Generation <= messages/perKey; key = key.Next() {
				for tried := range uint64(messages) {
					_, err := key.Open(nil, sealed, tried)
					if want := tried == number && key.Generation == number/perKey; (err == nil) != want {
						t.Errorf("cipher %d: message %d as number %d of generation %d: error %v", c, number, tried, key.Generation, err)
					}
				}
			}
		}
	}
}

// Links decrypt straight into the vectors of their users, so a forged message must leave no trace there.
func TestForgeryLeavesNothing(t *testing.T) {
	for _, c := range []Cipher{AES128GCM, ChaCha20Poly1305} {
		message := bytes.Repeat([]byte{0xff}, 1000)
		sealed := NewSequence(First(c, secret), 1).Seal(nil, message)
		sealed[500] ^= 1

		vector := make([]byte, len(message))
		if _, err := First(c, secret).Open(vector[:0], sealed, 0); err == nil {
			t.Errorf("cipher %d accepts a forged message", c)
		}
		if !bytes.Equal(vector, make([]byte, len(vector))) {
			t.Errorf("cipher %d leaves bytes of a forged message: %x", c, vector)
		}
	}
}
