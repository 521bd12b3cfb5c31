package runs

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
)

// A secret is the same however its file was saved.
func TestSecretFileSavedAnew(t *testing.T) {
	hex := strings.Repeat("ab", 32)
	utf16 := "\xff\xfe" + strings.Join(strings.Split(hex, ""), "\x00") + "\x00\r\x00\n\x00"
	random := "\x00\x01\xfe\xffno text, but thirty random bytes"
	sum := func(s string) []byte { b := sha256.Sum256([]byte(s)); return b[:] }
	for text, want := range map[string][]byte{
		hex: bytes.Repeat([]byte{0xab}, 32), "\xef\xbb\xbf" + strings.ToUpper(hex) + "\r\n": bytes.Repeat([]byte{0xab}, 32), utf16: bytes.Repeat([]byte{0xab}, 32),
		"\u00a0correct horse battery\r\n": stretch([]byte("correct horse battery")), hex[1:]: stretch([]byte(hex[1:])), random: sum(random),
	} {
		cred, err := ReadSecretFile(checks.TempFile(t, text, 0o600))
		if err != nil || !bytes.Equal(cred.Secret, want) {
			t.Errorf("%q: %x, %v; want %x", text, cred.Secret, err, want)
		}
	}
	cred, err := FindCredential("", nil, hex+"\r", Records{})
	if err != nil || !bytes.Equal(cred.Secret, bytes.Repeat([]byte{0xab}, 32)) {
		t.Errorf("from the environment: %x, %v", cred.Secret, err)
	}
}

// Hosts with different versions of ringrun must derive the same secret.
func TestStretch(t *testing.T) {
	const want = "a5bc89cb391e803f2a80411553da4b6d7559d79773a9c4faef6c74b1af4da707"
	if got := fmt.Sprintf("%x", stretch([]byte("correct horse battery"))); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
