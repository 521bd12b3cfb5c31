package agent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

func TestAttributeGuessedFiles(t *testing.T) {
	dir := t.TempDir()
	weights := safetensors.Of("w", []float32{1}, 1)
	err := errors.Join(
		os.WriteFile(filepath.Join(dir, "train.py"), []byte(`torch.save(state, "out/m.pt")`), 0o600),
		safetensors.WriteFile(filepath.Join(dir, "own.safetensors"), map[string]string{"version": "0.4.0", "steps": "9"}, weights),
		safetensors.WriteFile(filepath.Join(dir, "other.safetensors"), nil, weights),
	)
	if err != nil {
		t.Fatal(err)
	}

	for name, want := range map[string]Writer{
		"out/m.pt": ByRun, "own.safetensors": ByRun, ".local/state/ringrun/scripts/project/epoch-3": ByRun,
		"other/m.pt": ByUnknown, "other.safetensors": ByUnknown, "state": ByUnknown,
	} {
		list := Guessed{Dir: dir, Files: []Written{{Path: filepath.Join(dir, name), Name: name}}}
		if got := list.attribute()[0].Writer; got != want {
			t.Errorf("the writer of %s is %q, want %q", name, got, want)
		}
	}
}
