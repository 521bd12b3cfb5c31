package launcher

import (
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic/event"
)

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
		if got := tt.p.fate(); got != tt.want {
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
