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

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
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
		{id: "p0", addr: "a:1", state: running, joined: true},
		{id: "p1", addr: "a:2", state: killed, joined: true, replaced: true},
		{id: "p2", addr: "a:3", state: running}, // it waits to be let in
		{id: "p3", addr: "a:2", state: running, newcomer: true},
	}
	j.notices.learnAddrs(4, []string{"a:1", "a:2", "b:1"})
	check := func(want ...string) {
		t.Helper()
		if got := j.bestJoinAddrs(); !slices.Equal(got, want) {
			t.Errorf("newcomers ask at %v, want %v", got, want)
		}
	}
	check("a:1", "b:1")
	j.workers[3].joined = true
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
	j.workers = []*worker{{state: running}}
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
		j.workers = append(j.workers, &worker{state: running, began: began})
	}
	j.report(1, []byte(`{"event":"joining"}`))
	j.workers[2].addr = "127.0.0.1:1"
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
		j.workers = append(j.workers, &worker{slot: sl, state: running})
	}
	want(1, 0)
	want(3, 0, 3, 4)
	want(1, 0)
	for _, p := range j.workers[1:] {
		p.state = finished
	}
	want(3, 0, 1, 2)
}

// What became of a worker counts until another one has joined the run in its place,
// however far that has got.
func TestFate(t *testing.T) {
	failing := &worker{state: failed, replaced: true, joined: true}
	second := &worker{state: killed, replaced: true, after: failing}
	for _, tt := range []struct {
		name string
		p    *worker
		want state
	}{
		{"never replaced", &worker{state: failed, joined: true}, failed},
		{"the next one was not started", &worker{state: dropped, after: failing}, failed},
		{"the next one came when all was over", &worker{state: missed, after: failing}, failed},
		{"the next one has finished", &worker{state: finished, joined: true, after: failing}, finished},
		{"the next one was killed", &worker{state: killed, joined: true, after: failing}, killed},
		{"the third one was not started", &worker{state: dropped, after: second}, killed},
	} {
		if got := tt.p.counted().state; got != tt.want {
			t.Errorf("%s: %d, want %d", tt.name, got, tt.want)
		}
	}
}

// What becomes of a worker depends on what it has told, and on who wanted it to end.
func TestStateAfter(t *testing.T) {
	term, failure, well := agent.Event{Signal: syscall.SIGTERM}, agent.Event{Status: 1}, agent.Event{}
	for _, tt := range []struct {
		name string
		p    *worker
		end  agent.Event
		want state
	}{
		{"its script did not wait for a peer that has left", &worker{part: drained}, term, finished},
		{"killed", &worker{part: complete}, term, killed},
		{"all steps done", &worker{part: complete}, well, finished},
		{"os.Exit in the middle", &worker{}, well, deserted},
		{"os.Exit when it was to leave", &worker{exitReason: asked}, well, finished},
		{"it came when the run was over, and knows that", &worker{part: outlived}, well, missed},
		{"it failed", &worker{joined: true}, failure, failed},
		{"it failed when it was to leave", &worker{exitReason: removed}, failure, killed},
		{"it was left out and came back too late", &worker{exitReason: late}, failure, killed},
		{"the next one would fail likewise", &worker{exitReason: final}, failure, failed},
	} {
		j := newJob(options{}, runs.Credential{}, runs.Records{}, nil)
		j.founded = true
		if got := j.stateAfter(tt.p, tt.end); got != tt.want {
			t.Errorf("%s: %d, want %d", tt.name, got, tt.want)
		}
		if j.stage = terminating; tt.want == deserted && j.stateAfter(tt.p, tt.end) != finished {
			t.Errorf("%s: deserted, though all were to end", tt.name)
		}
	}
}

// Who is asked to end stays so, whatever it says of its failure then.
func TestExitReason(t *testing.T) {
	p := new(worker)
	for _, step := range []struct {
		do   func()
		want exitReason
	}{
		{func() { p.fails(event.Event{Final: true}) }, final},
		{func() { p.fails(event.Event{Late: true}) }, late},
		{func() { p.ask(removed) }, removed},
		{func() { p.ask(asked) }, removed},
		{func() { p.fails(event.Event{Error: "no step has ended", Final: true}) }, removed},
	} {
		if step.do(); p.exitReason != step.want {
			t.Errorf("%d, want %d", p.exitReason, step.want)
		}
	}
}

// A shutdown counts as SIGTERM, in whichever order its two signals arrive.
func TestSignalsOfAShutdown(t *testing.T) {
	for first, second := range map[syscall.Signal]syscall.Signal{syscall.SIGTERM: syscall.SIGHUP, syscall.SIGHUP: syscall.SIGTERM} {
		j := new(job)
		j.stopSignal, j.stopSignalAt = first, time.Now().Add(time.Hour)
		if j.interrupt(second); j.stopSignal != syscall.SIGTERM {
			t.Errorf("%v and then %v count as %v", first, second, j.stopSignal)
		}
	}
}
