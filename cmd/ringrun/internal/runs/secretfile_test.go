package runs

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// A secret is the same however its file was saved.
func TestSecretFileSavedAnew(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	hex := strings.Repeat("ab", 32)
	utf16 := "\xff\xfe" + strings.Join(strings.Split(hex, ""), "\x00") + "\x00\r\x00\n\x00"
	random := "\x00\x01\xfe\xffno text, but thirty random bytes"
	sum := func(s string) []byte { b := sha256.Sum256([]byte(s)); return b[:] }
	for text, want := range map[string][]byte{
		hex: bytes.Repeat([]byte{0xab}, 32), "\xef\xbb\xbf" + strings.ToUpper(hex) + "\r\n": bytes.Repeat([]byte{0xab}, 32), utf16: bytes.Repeat([]byte{0xab}, 32),
		"\u00a0correct horse battery\r\n": stretch([]byte("correct horse battery")), hex[1:]: stretch([]byte(hex[1:])), random: sum(random),
	} {
		cred, err := readSecretFile(checks.TempFile(t, text, 0o600), io.Discard)
		if err != nil || !bytes.Equal(cred.Secret, want) {
			t.Errorf("%q: %x, %v; want %x", text, cred.Secret, err, want)
		}
	}
	cred, err := FindCredential(t.Context(), "", nil, hex+"\r", Records{})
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

// warningsOf returns what reading a secret file warns of.
func warningsOf(t *testing.T, name string) string {
	t.Helper()
	var said strings.Builder
	if _, err := readSecretFile(name, &said); err != nil {
		t.Fatal(err)
	}
	return said.String()
}

func TestWeakSecrets(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, text := range []string{
		"aaaaaaaaaaaaaaaa", "abababababababab", "passwordpassword", "1234567890123456", "abcdefghijklmnopqrstuvwxyz", "qwertyuiopasdfghjkl",
		strings.Repeat("0", 32), strings.Repeat("0", 33), strings.Repeat("deadbeef", 8), strings.Repeat("0123456789abcdef", 2),
		"00112233445566778899aabbccddeeff", strings.Repeat("\x00", 32),
		"correct horse battery", "correcthorsebattery", "CorrectHorseBattery", "CORRECT_HORSE_BATTERY", "my-training-secret2024!",
		"mysupersecretpassword", "password12345678",
	} {
		name := checks.TempFile(t, text, 0o600)
		want := "ringrun: -secret-file " + name + ": this secret is easy to guess: use six random words, or the output of openssl rand -hex 32\n"
		if got := warningsOf(t, name); got != want {
			t.Errorf("%q: warned %q, want %q", text, got, want)
		}
	}
}

func TestGoodSecrets(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, text := range []string{"oak jar mule tent rib fog", "unmasked-gravity-pelican-stove-dwindle-crayon", "unmaskedgravitypelicanstovedwindlecrayon"} {
		if got := warningsOf(t, checks.TempFile(t, text, 0o600)); got != "" {
			t.Errorf("%q: %s", text, got)
		}
	}
	const small, digits = "abcdefghijklmnopqrstuvwxyz", "0123456789"
	random := rand.New(rand.NewPCG(1, 2))
	for _, tt := range []struct {
		alphabet     string
		length, most int // most: warnings in 1000 secrets; letters may look like words by chance
	}{{digits + "abcdef", 32, 0}, {small + strings.ToUpper(small) + digits + "+/", 20, 0}, {small + digits, 20, 10}, {small, 20, 10}} {
		var weak []string
		for range 1000 {
			b := make([]byte, tt.length)
			for i := range b {
				b[i] = tt.alphabet[random.IntN(len(tt.alphabet))]
			}
			if isPattern(string(b)) || isFewWords(string(b)) {
				weak = append(weak, string(b))
			}
		}
		if len(weak) > tt.most {
			t.Errorf("%d of 1000 random secrets count as weak, want at most %d: %q", len(weak), tt.most, weak)
		}
	}
}

func TestSecretFileMode(t *testing.T) {
	name := checks.TempFile(t, RandomHex(32), 0o600)
	remedy := "ringrun: -secret-file " + name + ": other users can read it: chmod 600 " + name + "\n"
	for _, tt := range []struct {
		mode os.FileMode
		want string
	}{{0o600, ""}, {0o400, ""}, {0o640, remedy}, {0o604, remedy}} {
		if err := os.Chmod(name, tt.mode); err != nil {
			t.Fatal(err)
		}
		if got := warningsOf(t, name); got != tt.want {
			t.Errorf("mode %o: warned %q, want %q", tt.mode, got, tt.want)
		}
	}
	f, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o644); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{fmt.Sprint("/dev/fd/", f.Fd()), pipe} {
		if othersCanRead(name) {
			t.Errorf("%s counts as a file to protect", name)
		}
	}
}
