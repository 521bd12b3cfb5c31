package membership

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestFileHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &slowFile{name: filepath.Join(t.TempDir(), "join")}
		check := func(written, want string) {
			t.Helper()
			if err := os.WriteFile(f.name, []byte(written), 0o600); err != nil {
				t.Fatal(err)
			}
			began := time.Now()
			if got := string(f.read(joinFileWait)); got != want || time.Since(began) > 0 {
				t.Errorf("read %q after %v, want %q at once", got, time.Since(began), want)
			}
		}
		check("old", "old")

		answers := make(chan error)
		if f.do(joinFileWait, func() error { return <-answers }) == nil {
			t.Error("an operation that hangs has succeeded")
		}
		check("new", "old")

		close(answers)
		synctest.Wait()
		check("new", "new")
	})
}
