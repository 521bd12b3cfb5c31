package runs

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"

	"github.com/ringrun/ringrun/membership/input"
	"golang.org/x/crypto/argon2"
)

// The file of -secret-file. It holds hex digits, which are the secret; or random bytes, which are hashed; or
// other text, a passphrase, which is stretched.

// ReadSecretFile returns the secret that a file stands for, whatever its text encoding and line endings.
func ReadSecretFile(name string) (Credential, error) {
	b, isText, err := readSecretBytes(name)
	if err != nil {
		return Credential{}, fmt.Errorf("-secret-file: %w", err)
	}
	if len(b) < minSecret {
		return Credential{}, fmt.Errorf("-secret-file %s: %d bytes, want at least %d: openssl rand -hex 32 makes some", name, len(b), minSecret)
	}
	if secret, err := hex.DecodeString(string(b)); err == nil && len(secret) >= minSecret {
		return Credential{Secret: secret, Given: true}, nil
	}
	if strings.Trim(string(b), "0123456789abcdefABCDEF") == "" && len(b) >= 2*minSecret-1 {
		fmt.Fprintf(os.Stderr, "ringrun: -secret-file %s: %d hex digits are no whole number of bytes, so they are taken as a passphrase: is one missing?\n", name, len(b))
	}
	if isText {
		return Credential{Secret: stretch(b), Given: true}, nil
	}
	sum := sha256.Sum256(b)
	return Credential{Secret: sum[:], Given: true}, nil
}

// maxSecret is the size above which a file is surely not a secret.
const maxSecret = 1 << 20

// readSecretBytes returns the trimmed content of the file, converted to UTF-8 if it is text.
func readSecretBytes(name string) (b []byte, isText bool, err error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, false, err
	}
	defer f.Close()
	raw, err := io.ReadAll(io.LimitReader(f, maxSecret+1))
	switch {
	case err != nil:
		return nil, false, err
	case len(raw) > maxSecret:
		return nil, false, fmt.Errorf("%s has more than %d bytes: is it the right file?", name, maxSecret)
	}
	text, err := input.ReadText(bytes.NewReader(raw))
	unwritten := func(r rune) bool { return !unicode.IsPrint(r) && !unicode.IsSpace(r) }
	if err != nil || input.CheckEncoding(text) != nil || strings.ContainsFunc(text, unwritten) {
		return bytes.TrimSpace(raw), false, nil // random bytes
	}
	return []byte(input.Trim(text)), true, nil
}

// stretch makes each guess at a passphrase slow, since whoever reaches a peer can test guesses offline. The
// parameters are the second choice of RFC 9106. The salt is fixed: hosts derive the secret before they meet.
func stretch(passphrase []byte) []byte {
	const passes, memoryKiB, threads, secretBytes = 3, 64 << 10, 4, 32
	return argon2.IDKey(passphrase, []byte("ringrun passphrase"), passes, memoryKiB, threads, secretBytes)
}
