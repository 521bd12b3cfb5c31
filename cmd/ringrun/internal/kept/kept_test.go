package kept

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// expect checks all files of a folder, as "name=text name=text".
func expect(t *testing.T, dir, want string) {
	t.Helper()
	entries, _ := os.ReadDir(dir)
	var got []string
	for _, entry := range entries {
		text, _ := os.ReadFile(filepath.Join(dir, entry.Name()))
		got = append(got, entry.Name()+"="+string(text))
	}
	if strings.Join(got, " ") != want {
		t.Errorf("the folder has %q, want %q", got, want)
	}
}

func TestReplace(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "m")
	for _, text := range []string{"1", "1", "2", "3"} {
		if _, err := Replace(path, func(f *os.File) error { _, err := f.WriteString(text); return err }); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := Replace(path, func(*os.File) error { return errors.New("cut off") }); err == nil {
		t.Error("half a file has replaced the whole")
	}
	expect(t, dir, "m=3 m.~1~=1 m.~2~=2")
}

func TestEarlierSaves(t *testing.T) {
	dir := t.TempDir()
	write := func(text string, names ...string) {
		for _, name := range names {
			path := filepath.Join(dir, name)
			modified := time.Unix(int64(text[0]), 0)
			if err := errors.Join(os.WriteFile(path, []byte(text), 0o600), os.Chtimes(path, modified, modified)); err != nil {
				t.Fatal(err)
			}
		}
	}
	resume := func() *Saves {
		saved := datafiles.Result{Saved: time.Now(), Checkpoint: "/saved"}
		written := datafiles.Written{dir + "/best": saved, dir + "/last": saved, dir + "/other": {Saved: time.Now(), Checkpoint: "/other"}}
		saves := new(Saves)
		if _, err := saves.Copy(written, "/saved"); err != nil {
			t.Fatal(err)
		}
		return saves
	}
	write("1", "best", "last", "other")

	saves := resume()
	write("2", "best", "other")
	if revealed := saves.Reveal(); len(revealed) != 1 {
		t.Errorf("revealed: %q", revealed)
	}
	saves.Close()
	expect(t, dir, "best=2 best.~1~=1 last=1 other=2")

	// The agent of this run is killed.
	resume()
	write("3", "last")
	resume().Close()
	expect(t, dir, "best=2 best.~1~=1 last=3 last.~1~=1 other=2")
}
