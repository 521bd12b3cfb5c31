package main

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// TestChildOfAScriptInheritsNoSecret is the part of TestPythonHidesSecrets that needs no training.
func TestChildOfAScriptInheritsNoSecret(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if findTorch() == "" {
		t.Skip("no Python with torch (Debian: python3-torch)")
	}
	parallel(t)

	s := newStage(t)
	s.startup = 10 * time.Minute // importing torch is slow beside the other tests
	script := filepath.Join(s.dir, "parent.py")
	writeFile(t, script, `import os
import subprocess

secret = os.environ["RINGRUN_SECRET"]
import ringrun

print("inherited:", secret in subprocess.check_output(["env"], text=True))
`, 0o600)

	s.ringrun("-restart", "never", findTorch(), script).ends(0, `inherited: False$`)
}
