package launcher

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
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
	j.workers = []*worker{{Worker: life.Worker{Addr: "127.0.0.1:1", State: life.Running}, id: "p0"}, {Worker: life.Worker{State: life.Running}, id: "p1"}}
	j.run.Founded = true
	j.tryDetach()
	if j.shutdown.deadlinePassed(); j.shutdown.broken {
		t.Fatal("the workers were to end before p1 listened")
	}
	j.workers[1].Addr = "127.0.0.1:2"
	j.tryDetach()
	j.shutdown.deadline.Stop()
	j.tryDetach()
	if j.shutdown.deadline.Stop() {
		t.Error("the deadline was set a second time")
	}
	if j.shutdown.deadlinePassed(); !j.shutdown.broken {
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
		if got := o.joinCommand("127.0.0.1:7"); got != want {
			t.Errorf("%s\nwant\n%s", got, want)
		}
	}
}

// Newcomers are sent to those who are in the group: not to a worker that has died, nor to the
// one at its address before that is in itself.
func TestBestJoinAddrs(t *testing.T) {
	j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
	j.workers = []*worker{
		{Worker: life.Worker{Addr: "a:1", State: life.Running, Joined: true}, id: "p0"},
		{Worker: life.Worker{Addr: "a:2", State: life.Killed, Joined: true}, id: "p1", replaced: true},
		{Worker: life.Worker{Addr: "a:3", State: life.Running}, id: "p2"}, // it waits to be let in
		{Worker: life.Worker{Addr: "a:2", State: life.Running, Newcomer: true}, id: "p3"},
	}
	j.notices.learnAddrs(4, []string{"a:1", "a:2", "b:1"})
	check := func(want ...string) {
		t.Helper()
		if got := j.bestJoinAddrs(); !slices.Equal(got, want) {
			t.Errorf("newcomers ask at %v, want %v", got, want)
		}
	}
	check("a:1", "b:1")
	j.workers[3].Joined = true
	check("a:1", "a:2", "b:1")
}

// A newcomer is always given the one address that can be dialed, among however many that cannot.
func TestSampleAddrs(t *testing.T) {
	addrs := []string{"198.51.100.7:7946"}
	for i := range 50 {
		addrs = append(addrs, fmt.Sprintf("[fd72:696e:6772::%x]:7", i))
	}
	if got := sampleAddrs(addrs); len(got) != mostJoinAddrs || got[0] != addrs[0] {
		t.Errorf("%v", got)
	}
}

// When the last peer has gone that others can dial, that is said, once.
func TestLastOpenPeer(t *testing.T) {
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	const home, lab, cloud = "[fd72:696e:6772::1]:7", "[fd72:696e:6772::2]:7", "198.51.100.7:7946"
	j := newJob(options{}, runs.Credential{}, runs.Records{}, console.NewPrinter(write, write))
	j.workers = []*worker{{Worker: life.Worker{State: life.Running}}}
	for epoch, addrs := range [][]string{{cloud}, {cloud, home, lab}, {home, lab}, {lab}, {lab, cloud}} {
		j.notices.learnAddrs(uint64(epoch+1), addrs)
	}
	write.Close()
	text, err := io.ReadAll(read)
	if n := strings.Count(string(text), "no new peer can join this run"); err != nil || n != 1 {
		t.Errorf("said %d times, %v:\n%s", n, err, text)
	}
}

// A worker that has called elastic.Run and looks for the run is not said to be missing.
func TestAbsent(t *testing.T) {
	j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
	began := time.Now().Add(-time.Minute)
	for range 3 {
		j.workers = append(j.workers, &worker{Worker: life.Worker{State: life.Running}, began: began})
	}
	j.report(1, []byte(`{"event":"joining"}`), began)
	j.workers[2].Addr = "127.0.0.1:1"
	if got := j.absent(absentAfter); !slices.Equal(got, []int{0}) {
		t.Errorf("workers %v are missing, want 0", got)
	}
}

// Slots that come back do not share their numbers with workers that still leave.
func TestLocalNumbers(t *testing.T) {
	j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
	want := func(slots int, numbers ...int) {
		t.Helper()
		j.resize(hosts.Host{Name: "a", Slots: slots})
		var got []int
		for _, sl := range j.find("a").slots {
			got = append(got, sl.local)
		}
		if !slices.Equal(got, numbers) {
			t.Fatalf("numbers %v, want %v", got, numbers)
		}
	}
	want(3, 0, 1, 2)
	for _, sl := range j.find("a").slots {
		j.workers = append(j.workers, &worker{Worker: life.Worker{State: life.Running}, slot: sl})
	}
	want(1, 0)
	want(3, 0, 3, 4)
	want(1, 0)
	for _, p := range j.workers[1:] {
		p.State = life.Finished
	}
	want(3, 0, 1, 2)
}

// What became of a worker counts until another one has joined the run in its place,
// however far that has got.
func TestFate(t *testing.T) {
	failing := &worker{Worker: life.Worker{State: life.Failed, Joined: true}, replaced: true}
	second := &worker{Worker: life.Worker{State: life.Killed}, replaced: true, after: failing}
	for _, tt := range []struct {
		name string
		p    *worker
		want life.State
	}{
		{"never replaced", &worker{Worker: life.Worker{State: life.Failed, Joined: true}}, life.Failed},
		{"the next one was not started", &worker{Worker: life.Worker{State: life.Dropped}, after: failing}, life.Failed},
		{"the next one came when all was over", &worker{Worker: life.Worker{State: life.Missed}, after: failing}, life.Failed},
		{"the next one has finished", &worker{Worker: life.Worker{State: life.Finished, Joined: true}, after: failing}, life.Finished},
		{"the next one was killed", &worker{Worker: life.Worker{State: life.Killed, Joined: true}, after: failing}, life.Killed},
		{"the third one was not started", &worker{Worker: life.Worker{State: life.Dropped}, after: second}, life.Killed},
	} {
		if got := tt.p.counted().State; got != tt.want {
			t.Errorf("%s: %d, want %d", tt.name, got, tt.want)
		}
	}
}

// A shutdown counts as SIGTERM, in whichever order its two signals arrive.
func TestSignalsOfAShutdown(t *testing.T) {
	for first, second := range map[syscall.Signal]syscall.Signal{syscall.SIGTERM: syscall.SIGHUP, syscall.SIGHUP: syscall.SIGTERM} {
		j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
		j.shutdown.stopSignal, j.shutdown.stopSignalAt = first, time.Now().Add(time.Hour)
		if j.shutdown.interrupt(second); j.shutdown.stopSignal != syscall.SIGTERM {
			t.Errorf("%v and then %v count as %v", first, second, j.shutdown.stopSignal)
		}
	}
}
