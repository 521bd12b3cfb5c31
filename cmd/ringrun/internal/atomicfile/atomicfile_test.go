package atomicfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

// TestReplace checks that only a successful write replaces the file, and that no temporary file remains.
func TestReplace(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "file")

	for _, tt := range []struct {
		text string
		err  error
		want string
	}{
		{"first", nil, "first"},
		{"partial", io.ErrShortWrite, "first"},
		{"second", nil, "second"},
	} {
		err := Replace(name, func(f *os.File) error {
			_, err := f.WriteString(tt.text)
			return errors.Join(err, tt.err)
		})
		if !errors.Is(err, tt.err) {
			t.Errorf("writing %q: error %v, want %v", tt.text, err, tt.err)
		}

		got, _ := os.ReadFile(name)
		files, _ := os.ReadDir(dir)
		if string(got) != tt.want || len(files) != 1 {
			t.Errorf("writing %q: content %q and %d files, want %q and 1 file", tt.text, got, len(files), tt.want)
		}
	}
}
