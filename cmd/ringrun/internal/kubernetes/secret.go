package kubernetes

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// The pods of a Job cannot be changed, and they name the run, which follows from its secret. So a manifest can be applied
// a second time only if it has the same secret. Unless the user gives one, it is derived from the rest of the manifest
// and from a random key that is kept in the user's state folder.

// chooseSecret completes the manifest.
func (m *manifest) chooseSecret(file string) error {
	cred, err := runs.FindCredential(context.Background(), file, nil, os.Getenv("RINGRUN_SECRET"), runs.Records{})
	if err != nil {
		return err
	}

	if !cred.Given {
		if key := userKey(); key != nil { // otherwise the random secret stays
			mac := hmac.New(sha256.New, key)
			if err := m.write(mac); err != nil {
				return err
			}
			cred.Secret = mac.Sum(nil)
		}
	}

	m.Secret = hex.EncodeToString(cred.Secret)
	m.Run = cred.Run()
	return nil
}

// userKey returns that key, and creates it at the first call. It returns nil if the key cannot be stored.
func userKey() []byte {
	const keyBytes = 32

	state, err := xdg.State()
	if err != nil {
		return nil
	}
	file := filepath.Join(state, "ringrun", "kubernetes.key")
	if key, err := os.ReadFile(file); err == nil && len(key) >= 2*keyBytes {
		return key
	}

	key := []byte(runs.RandomHex(keyBytes))
	if xdg.Make(filepath.Dir(file)) != nil || runs.WriteFile(file, key) != nil {
		return nil
	}
	return key
}
