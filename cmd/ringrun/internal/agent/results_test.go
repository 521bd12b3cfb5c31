package agent

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestBackupIsNotListedAsChanged(t *testing.T) {
	dir := t.TempDir()
	r := results{since: time.Now().Add(-time.Minute)}
	r.Roots = []string{dir}
	r.Evidence.Roots = r.Roots
	for _, name := range []string{"best.gob.~1~", "curve.csv"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	files := r.search(time.Now().Add(time.Minute))
	if len(files) != 1 || files[0].Name != "curve.csv" || files[0].Writer != ByUnknown {
		t.Errorf("got %+v, want only curve.csv, by an unknown writer", files)
	}
}
