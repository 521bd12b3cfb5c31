package runs

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// A boxFolder makes and counts the files of workers.
type boxFolder struct {
	*testing.T
	dir string
}

func newBoxFolder(t *testing.T) boxFolder { return boxFolder{t, filepath.Join(t.TempDir(), BoxesDir)} }

func (f boxFolder) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f boxFolder) addBox(h blackbox.Header) {
	box, err := blackbox.Create(f.dir, h)
	f.check(err)
	f.check(box.Close())
}

func (f boxFolder) addExit(worker int, began, ended int64) {
	f.check(blackbox.End{ID: fmt.Sprint("p", worker), Worker: worker, Began: began, Time: ended}.Write(f.dir))
}

func (f boxFolder) expect(pattern string, want int) {
	f.Helper()
	if names, _ := filepath.Glob(filepath.Join(f.dir, pattern)); len(names) != want {
		f.Errorf("%d files like %s, want %d", len(names), pattern, want)
	}
}

func TestPruneKeepsFirstAndNewest(t *testing.T) {
	f := newBoxFolder(t)
	self := proc.Identify(os.Getpid())
	f.addBox(blackbox.Header{ID: "frozen", Boot: blackbox.Boot(), PID: self.PID, Start: self.Start, Began: 100})
	f.addBox(blackbox.Header{ID: "rebooted", Began: 100})
	f.addBox(blackbox.Header{ID: "frozen", Keeper: "p10"})
	f.addBox(blackbox.Header{ID: "p11", Keeper: "frozen"})
	for worker := range 30 {
		began := int64(10 * worker)
		f.addBox(blackbox.Header{ID: fmt.Sprint("p", worker), Began: began})
		f.addExit(worker, began, began+5)
		pruneWorkers(f.dir)
	}

	f.expect("p[0-7].*", 2*8)
	f.expect("p2[0-9].*", 2*10)
	f.expect("*p10.*", 0)
	f.expect("rebooted.box", 0)
	f.expect("frozen.box", 1)
	f.expect("p11.*.end", 1)
	f.expect("*", 2*(keptFirst+keptNewest)+3)
}

func TestPruneKeepsWorkersThatRanTogether(t *testing.T) {
	f := newBoxFolder(t)
	for worker := range 100 {
		f.addExit(worker, int64(worker), int64(1000+worker))
	}
	pruneWorkers(f.dir)
	f.expect("*", 100)
}

func TestPruneRemovesOnlyLargeLogs(t *testing.T) {
	for size, want := range map[int64]int{1000: 2, keptLogBytes: 0} {
		f := newBoxFolder(t)
		for _, name := range []string{"worker-10.log", "worker-10-rotated.log", "worker-11.log", "worker-100.log"} {
			name = filepath.Join(f.dir, "..", name)
			f.check(os.WriteFile(name, nil, 0o600))
			f.check(os.Truncate(name, size))
			f.check(os.Chtimes(name, time.Time{}, time.Unix(0, 1)))
		}
		for worker := range 30 {
			f.addExit(worker, int64(10*worker), int64(10*worker+5))
		}
		f.check(os.WriteFile(filepath.Join(f.dir, "../worker-11.log"), []byte("of a replacement"), 0o600))

		pruneWorkers(f.dir)
		f.expect(`../worker-10[.\-]*`, want)
		f.expect("../worker-11.log", 1)
		f.expect("../worker-100.log", 1)
	}
}

func TestPruneRemovesIncompleteBoxes(t *testing.T) {
	f := boxFolder{t, t.TempDir()}
	f.check(os.WriteFile(filepath.Join(f.dir, "new.box"), nil, 0o600))
	f.check(os.WriteFile(filepath.Join(f.dir, "old.box"), nil, 0o600))
	f.check(os.Chtimes(filepath.Join(f.dir, "old.box"), time.Time{}, time.Now().Add(-time.Hour)))

	pruneWorkers(f.dir)
	f.expect("new.box", 1)
	f.expect("old.box", 0)
}
