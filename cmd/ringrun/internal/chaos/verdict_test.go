package chaos

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic/chaos"
)

// A worker that finds only other latecomers is excused, but only if the run has ended.
func TestLateWorkersFindEachOther(t *testing.T) {
	const why = `membership: cannot join run "r" at 127.0.0.1:1: no process listens there: is the address right, and that peer still running?; ` +
		`127.0.0.1:2: it is up but is in no group itself yet: was one founded?`
	notes, err := os.Create(filepath.Join(t.TempDir(), "notes"))
	if err != nil {
		t.Fatal(err)
	}
	defer notes.Close()

	for _, finished := range []bool{true, false} {
		first := &worker{number: 0, done: finished, struck: chaos.Kill}
		late := &worker{number: 1, why: why, status: "status 1"}
		cl := &cluster{out: console.NewPrinter(notes, notes), workers: []*worker{first, late}}

		blamed := false
		cl.checkEnds(func(format string, args ...any) {
			blamed = blamed || fmt.Sprintf(format, args...) == "worker 1 ended with status 1: "+why
		})
		if blamed == finished {
			t.Errorf("the run has finished: %v; the late worker is blamed: %v", finished, blamed)
		}
	}
}
