package life

import (
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// What becomes of a worker depends on what it has told, and on who wanted it to end.
func TestExit(t *testing.T) {
	for name, tt := range map[string]struct {
		worker   Worker
		stopping bool
		status   int
		signal   syscall.Signal
		want     State
	}{
		"its script did not wait for a peer that has left": {worker: Worker{Part: Drained}, signal: syscall.SIGTERM, want: Finished},

		"killed":                           {worker: Worker{Part: Complete}, signal: syscall.SIGTERM, want: Killed},
		"all steps done":                   {worker: Worker{Part: Complete}, want: Finished},
		"os.Exit in the middle":            {want: Deserted},
		"os.Exit when all were to end":     {stopping: true, want: Finished},
		"os.Exit when it was to leave":     {worker: Worker{Reason: Asked}, want: Finished},
		"it came when the run was over":    {worker: Worker{Part: Outlived}, want: Missed},
		"it failed":                        {worker: Worker{Joined: true}, status: 1, want: Failed},
		"it failed when it was to leave":   {worker: Worker{Reason: Removed}, status: 1, want: Killed},
		"it came back too late":            {worker: Worker{Reason: Late}, status: 1, want: Killed},
		"the next one would fail likewise": {worker: Worker{Reason: Final}, status: 1, want: Failed},
	} {
		run := Run{Founded: true, Stopping: tt.stopping}
		run.Exit(&tt.worker, tt.status, tt.signal)
		if tt.worker.State != tt.want {
			t.Errorf("%s: state %d, want %d", name, tt.worker.State, tt.want)
		}
	}
}

// Who is asked to end stays so, whatever it says of its failure then.
func TestReason(t *testing.T) {
	w := new(Worker)
	for i, step := range []struct {
		do   func()
		want Reason
	}{
		{func() { w.fails(event.Event{Final: true}) }, Final},
		{func() { w.fails(event.Event{Late: true}) }, Late},
		{func() { w.Ask(Removed) }, Removed},
		{func() { w.Ask(Asked) }, Removed},
		{func() { w.fails(event.Event{Error: "no step has ended", Final: true}) }, Removed},
	} {
		step.do()
		if w.Reason != step.want {
			t.Errorf("after step %d: reason %d, want %d", i, w.Reason, step.want)
		}
	}
}

func TestWhoHasHung(t *testing.T) {
	for name, tt := range map[string]struct {
		reports []event.Kind
		want    bool
	}{
		"it is frozen":                {nil, true},
		"it hangs in a drain":         {[]event.Kind{event.Draining, event.Failed}, true},
		"it is cut off":               {[]event.Kind{event.Paused}, false},
		"it joins again":              {[]event.Kind{event.Listening}, false},
		"it works on after a drain":   {[]event.Kind{event.Draining, event.Drained}, false},
		"it works on after an error":  {[]event.Kind{event.Failed}, false},
		"it evaluates after training": {[]event.Kind{event.Complete}, false},
	} {
		now := time.Now()
		w := Worker{State: Running}
		w.SeenIn(2)
		w.MissingFrom(3, now)
		for _, kind := range tt.reports {
			w.report(event.Event{Kind: kind, Final: true}, now)
		}

		if got := w.HasHung(nil, time.Minute, now.Add(time.Minute)); got != tt.want {
			t.Errorf("%s: it has hung: %t, want %t", name, got, tt.want)
		}
		if w.HasHung(nil, 0, now.Add(time.Hour)) || w.HasHung(nil, time.Minute, now.Add(time.Second)) {
			t.Errorf("%s: it has hung without a limit, or before it", name)
		}
	}
}

func TestFirstToResumeHasNotHung(t *testing.T) {
	now := time.Now()
	waiting := Worker{State: Running, Joined: true, PausedAt: now.Add(-time.Hour)}
	first := waiting
	first.report(event.Event{Kind: event.Resumed}, now)

	if first.HasHung([]*Worker{&waiting}, time.Minute, now) {
		t.Error("it is killed for a pause that it has shared")
	}
}
