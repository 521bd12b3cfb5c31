package launcher

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A charter stays on the disks of the run's hosts, except for its private options.
func TestCharterHasTheKeyButNotTheSecret(t *testing.T) {
	secret := []byte("the secret of this test")
	c := new(options).newCharter(runs.Credential{Secret: secret})
	if want := jobs.KeyOf(secret); !bytes.Equal(c.Key, want) {
		t.Errorf("key %x, want %x", c.Key, want)
	}

	c.Private = nil
	stored, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	for _, form := range []string{string(secret), hex.EncodeToString(secret), base64.StdEncoding.EncodeToString(secret)} {
		if bytes.Contains(stored, []byte(form)) {
			t.Errorf("the charter has the secret: %s", stored)
		}
	}
}
