package seeds

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Plant returns a file for go's -overlay that replaces a piece of source by a wrong one. It is for tests that show that
// a simulation finds faults.
func Plant(t testing.TB, file, right, wrong string) (overlay string) {
	source, err := os.ReadFile(file)
	if n := strings.Count(string(source), right); n != 1 {
		t.Fatalf("%s has %q %d times, want once; error %v", file, right, n, err)
	}

	dir := t.TempDir()
	changed := filepath.Join(dir, "changed.go")
	overlay = filepath.Join(dir, "overlay.json")
	list, _ := json.Marshal(map[string]any{"Replace": map[string]string{file: changed}})
	for name, text := range map[string]string{changed: strings.Replace(string(source), right, wrong, 1), overlay: string(list)} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return overlay
}
