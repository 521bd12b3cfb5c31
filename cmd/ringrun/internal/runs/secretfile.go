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
)

// ReadSecretFile reads a secret in hex, and hashes any other content as a passphrase. The secret does not
// depend on the file's text encoding or line endings.
func ReadSecretFile(name string) (Credential, error) {
	b, err := readSecretBytes(name)
	if err != nil {
		return Credential{}, fmt.Errorf("-secret-file: %w", err)
	}
	if len(b) < minSecret {
		return Credential{}, fmt.Errorf("-secret-file %s: %d bytes, want at least %d: openssl rand -hex 32 makes some", name, len(b), minSecret)
	}
	if secret, err := hex.DecodeString(string(b)); err == nil && len(secret) >= minSecret {
		return Credential{secret, true}, nil
	}
	if strings.Trim(string(b), "0123456789abcdefABCDEF") == "" && len(b) >= 2*minSecret-1 {
		fmt.Fprintf(os.Stderr, "ringrun: -secret-file %s: %d hex digits are no whole number of bytes, so they are taken as a passphrase: is one missing?\n", name, len(b))
	}
	sum := sha256.Sum256(b)
	return Credential{sum[:], true}, nil
}

// maxSecret is the size above which a file is surely not a secret.
const maxSecret = 1 << 20

// readSecretBytes returns the trimmed content of the file, converted to UTF-8 if it is text.
func readSecretBytes(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	raw, err := io.ReadAll(io.LimitReader(f, maxSecret+1))
	switch {
	case err != nil:
		return nil, err
	case len(raw) > maxSecret:
		return nil, fmt.Errorf("%s has more than %d bytes: is it the right file?", name, maxSecret)
	}
	text, err := input.ReadText(bytes.NewReader(raw))
	unwritten := func(r rune) bool { return !unicode.IsPrint(r) && !unicode.IsSpace(r) }
	if err != nil || input.CheckEncoding(text) != nil || strings.ContainsFunc(text, unwritten) {
		return bytes.TrimSpace(raw), nil // random bytes
	}
	return []byte(input.Trim(text)), nil
}
