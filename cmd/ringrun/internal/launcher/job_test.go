package launcher

import (
	"os"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

// A group that is to be left alone has to come together in time, but only from when
// all of its workers listen: a program may read its data first.
func TestDetachWaitsForWhoStarts(t *testing.T) {
	null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	j := newJob(options{detach: true, n: 2}, runs.Credential{}, runs.Records{}, console.NewPrinter(null, null))
	j.workers = []*worker{{id: "p0", addr: "127.0.0.1:1", state: running}, {id: "p1", state: running}}
	j.founded = true
	j.tryDetach()
	if j.deadlinePassed(); j.broken {
		t.Fatal("the workers were to end before p1 listened")
	}
	j.workers[1].addr = "127.0.0.1:2"
	j.tryDetach()
	j.deadline.Stop()
	j.tryDetach()
	if j.deadline.Stop() {
		t.Error("the deadline was set a second time")
	}
	if j.deadlinePassed(); !j.broken {
		t.Error("all listen, do not come together, and the launcher waits for ever")
	}
}

// The command that is printed for one more peer starts one that fits: the same
// program with the same arguments, and the options that must be alike.
func TestJoiningCommand(t *testing.T) {
	usual := options{worker: elastic.Config{Transport: "auto", TLS: "auto", Codec: "raw", Batch: "constant"}}
	plain, special := usual, usual
	plain.prog, plain.args = "./cmd/mnist", []string{"-epochs", "200"}
	special.prog, special.args = "./a b/mnist", []string{"-data", "", "-text=it's", "x,y/z:1"}
	special.worker = elastic.Config{Transport: "tcp", TLS: "always", Codec: "half", Batch: "scale", Checkpoint: elastic.Checkpoint{Dir: "a b", Interval: time.Minute}}
	special.audit = "steps"
	for want, o := range map[string]options{
		"ringrun -join 127.0.0.1:7 ./cmd/mnist -epochs 200": plain,
		`ringrun -join 127.0.0.1:7 -transport tcp -tls always -codec half -batch-policy scale -checkpoint 'a b' -checkpoint-every 1m0s -audit steps './a b/mnist' -data '' '-text=it'\''s' x,y/z:1`: special,
	} {
		if got := o.joining("127.0.0.1:7"); got != want {
			t.Errorf("%s\nwant\n%s", got, want)
		}
	}
}
