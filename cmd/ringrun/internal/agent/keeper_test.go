package agent

import (
	"bufio"
	"bytes"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

var testRules = jobs.Rules{Restart: 2, GiveUp: 10 * time.Minute}

// A world is an agent's two state machines, with two slots and three launchers whose networks come and go.
type world struct {
	*testing.T
	random *rand.Rand
	now    time.Time

	leadership leadership
	keeper     *keeper
	launchers  [3]*contact // nil: not connected
	cutSince   [3]time.Time
	running    [2]bool
	vacantFor  [2]time.Duration // without a leader
	failures   [2]life.Score
	mayRestart [2]time.Time
}

// TestSimulation checks that a slot never has two workers, that the agent replaces workers if and only if no launcher is
// heard and -restart allows it, and that no failure of a network is taken for the end of a launcher.
func TestSimulation(t *testing.T) {
	seeds.Each(t, 100, func(t *testing.T, seed uint64) {
		w := &world{T: t, random: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1, 0)}
		w.keeper = newKeeper(testRules, w.random.Float64)
		w.start(0)
		w.start(1)

		for range 1000 {
			w.now = w.now.Add(time.Second)
			w.disturb()
			w.beat()
			w.tend()
		}
	})
}

func (w *world) start(place int) {
	if isAdmitted := w.keeper.admit(Start{Worker: place, Place: place, Follows: true}, w.now); isAdmitted == w.running[place] {
		w.Fatalf("slot %d has a worker: %t, and admits one: %t", place, w.running[place], isAdmitted)
	}
	w.running[place] = true
	w.vacantFor[place] = 0
}

func (w *world) disturb() {
	i, place := w.random.IntN(3), w.random.IntN(2)
	c, isCut := w.launchers[i], !w.cutSince[i].IsZero()

	switch n := w.random.IntN(100); {
	case n < 1 && c == nil:
		w.launchers[i] = &contact{term: uint64(i + 1)}
		w.leadership.join(w.launchers[i])
	case n < 10 && c != nil && !isCut:
		w.cutSince[i] = w.now
	case n < 13 && isCut:
		w.reconnect(i)
	case n >= 98 && w.running[place]:
		w.kill(place)
	case n >= 70 && c != nil && !isCut && w.leadership.leader() == c:
		w.start(place) // the request may be stale
	}
}

// reconnect delivers a launcher's old heartbeats, and the end of the connection if it has given that up.
func (w *world) reconnect(i int) {
	c := w.launchers[i]
	w.leadership.heard(c)
	if w.now.Sub(w.cutSince[i]) >= DefaultLease {
		w.launchers[i] = nil
		if w.leadership.leave(c, false) {
			w.Fatalf("launcher %d has only lost its network, but ends the run", i)
		}
	}
	w.cutSince[i] = time.Time{}
}

func (w *world) kill(place int) {
	w.running[place] = false
	w.keeper.observe(Event{Kind: EvExited, Worker: place, Signal: syscall.SIGKILL}, event.Event{}, w.now)

	failures := &w.failures[place]
	failures.Add(w.now)
	w.mayRestart[place] = w.now
	if failures.Count(w.now) > testRules.Restart {
		w.mayRestart[place] = w.now.Add(failures.Rest(w.now))
	}
}

func (w *world) beat() {
	var want *contact
	for i, c := range w.launchers {
		if c != nil && w.cutSince[i].IsZero() {
			w.leadership.heard(c)
		}
		if c != nil && (w.cutSince[i].IsZero() || w.now.Sub(w.cutSince[i])+time.Second < aloneAfter) {
			want = c
		}
	}

	w.leadership.beat(time.Second)
	if got := w.leadership.leader(); got != want {
		w.Fatalf("the leader is %+v, want %+v", got, want)
	}
}

func (w *world) tend() {
	if w.leadership.leader() != nil {
		return
	}

	for _, dead := range w.keeper.searched(search{addrs: []string{"b:1"}}, w.now) {
		place := dead.start.Place
		if w.running[place] || w.now.Before(w.mayRestart[place]) {
			w.Fatalf("slot %d is not to be filled yet", place)
		}
		w.start(place)
	}
	for place, isRunning := range w.running {
		if !isRunning && w.now.After(w.mayRestart[place]) {
			w.vacantFor[place] += time.Second
		}
		if w.vacantFor[place] > life.Pause(testRules.Restart, 1) {
			w.Fatalf("slot %d stays empty", place)
		}
	}
}

func TestWhichEndsOfAConnectionEndTheRun(t *testing.T) {
	for name, tt := range map[string]struct {
		leadership   leadership
		contact      contact
		isGone, want bool
	}{
		"it was only closed": {},
		"it was killed":      {isGone: true, want: true},
		"on this host":       {contact: contact{isLocal: true}, want: true},
		"with -lease":        {leadership: leadership{isLeased: true}, want: true},
		"another is there":   {leadership: leadership{contacts: []*contact{{term: 2}}}, isGone: true},
		"its node is lost":   {leadership: leadership{barred: 1, isLeased: true}, contact: contact{term: 1}},
	} {
		tt.leadership.join(&tt.contact)
		if got := tt.leadership.leave(&tt.contact, tt.isGone); got != tt.want {
			t.Errorf("%s: ends the run: %t, want %t", name, got, tt.want)
		}
	}
}

// keeperAfter returns a keeper whose only worker has sent these reports.
func keeperAfter(now time.Time, reports ...event.Event) *keeper {
	k := newKeeper(testRules, rand.Float64)
	k.admit(Start{}, now)
	for _, report := range reports {
		k.observe(Event{Kind: EvReport}, report, now)
	}
	return k
}

func TestWhichWorkersTheAgentReplaces(t *testing.T) {
	view := event.Event{Kind: event.View}
	for name, tt := range map[string]struct {
		reports []event.Event
		exit    Event
		want    bool
	}{
		"killed":         {[]event.Event{view}, Event{Signal: syscall.SIGKILL}, true},
		"failed":         {[]event.Event{view}, Event{Status: 1}, true},
		"hvd.elastic":    {[]event.Event{view, {Kind: event.Resizable}, {Kind: event.Fixed}}, Event{Status: 1}, true},
		"status 0":       {[]event.Event{view}, Event{}, false},
		"SIGTERM":        {[]event.Event{view}, Event{Signal: syscall.SIGTERM}, false},
		"never joined":   {nil, Event{Status: 1}, false},
		"a final error":  {[]event.Event{view, {Kind: event.Failed, Final: true}}, Event{Status: 1}, false},
		"ringrun stop":   {[]event.Event{view, {Kind: event.Ending}}, Event{Signal: syscall.SIGKILL}, false},
		"after the end":  {[]event.Event{view, {Kind: event.Done}}, Event{Status: 1}, false},
		"of fixed ranks": {[]event.Event{view, {Kind: event.Fixed}}, Event{Status: 1}, false},
	} {
		now := time.Now()
		k := keeperAfter(now, tt.reports...)
		tt.exit.Kind = EvExited
		k.observe(tt.exit, event.Event{}, now)
		if got := len(k.due(now.Add(time.Minute))) > 0; got != tt.want || k.isDone() == tt.want {
			t.Errorf("%s: replaced: %t, want %t; the agent is done: %t", name, got, tt.want, k.isDone())
		}
	}
}

func TestAgentGivesUp(t *testing.T) {
	now := time.Now()
	k := keeperAfter(now, event.Event{Kind: event.View}, event.Event{Kind: event.Paused})
	if early, late := k.hopeless(now.Add(testRules.GiveUp-1)), k.hopeless(now.Add(testRules.GiveUp)); early != "" || late == "" {
		t.Errorf("before and after -give-up: %q and %q", early, late)
	}
	k.rules.AwaitsMajority = true
	if why := k.hopeless(now.Add(testRules.GiveUp)); why != "" {
		t.Errorf("with -detach and without -give-up: %q", why)
	}

	for want, result := range map[time.Duration]search{0: {refused: 2}, refusedTime: {refused: 1, silent: 1}, testRules.GiveUp: {silent: 2}} {
		k := keeperAfter(now, event.Event{Kind: event.View})
		k.observe(Event{Kind: EvExited, Status: 1}, event.Event{}, now.Add(-time.Minute))
		for waited := time.Duration(0); waited <= want; waited += searchPause {
			if k.searched(result, now.Add(waited)); k.isDone() != (waited == want) {
				t.Fatalf("%+v for %v: the agent is done: %t", result, waited, k.isDone())
			}
		}
	}
}

// FuzzMessages reads the same bytes as a launcher's requests, and as an agent's events.
func FuzzMessages(f *testing.F) {
	f.Add([]byte(`{"open":{"charter":{"private":{}},"after":3}}` + "\n" + `{"start":{"worker":-1,"place":-1}}` + "\n" + `{"signal":15,"only":[4]}`))
	f.Add([]byte(`x{"kind":"exited","status":1}` + "\n" + `{"kind":"report","line":"eyJldmVudCI6InZpZXcifQ=="}` + "\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		now := time.Now()
		k := keeperAfter(now)
		for r := range readRequests(bytes.NewReader(text)) {
			if line := encode(r); bytes.ContainsRune(line, '\n') {
				t.Errorf("a relay would pass on several lines: %q", line)
			}
			if r.Start != nil {
				k.admit(*r.Start, now)
			}
		}

		c := &Conn{lines: bufio.NewReader(bytes.NewReader(text))}
		for e, err := c.next(); err == nil; e, err = c.next() {
			k.observe(e, parseReport(e), now)
		}
		for _, dead := range k.searched(search{addrs: []string{"b:1"}}, now.Add(time.Hour)) {
			if next := dead.replacement("p0-1", k.peers()); next.id() != "p0-1" {
				t.Errorf("the replacement has the ID %q", next.id())
			}
		}
	})
}

// A launcher detaches as soon as one worker reports a view of all, so another can die before its own report.
func TestWorkerThatOnlyOthersHaveSeenIsReplaced(t *testing.T) {
	now := time.Unix(1, 0)
	k := newKeeper(testRules, rand.Float64)
	ids := []string{"p0", "p1", "p2"}
	for i, id := range ids {
		k.admit(Start{Worker: i, Place: i, Env: []string{"RINGRUN_ID=" + id}}, now)
	}

	k.observe(Event{Kind: EvReport, Worker: 0}, event.Event{Kind: event.View, Epoch: 2, Peers: ids[:2]}, now)
	for _, worker := range []int{1, 2} {
		k.observe(Event{Kind: EvExited, Worker: worker, Signal: syscall.SIGKILL}, event.Event{}, now)
	}

	dead := k.searched(search{addrs: []string{"a:1"}}, now.Add(time.Minute))
	if len(dead) != 1 || dead[0].start.Worker != 1 {
		t.Errorf("want a replacement for worker 1 alone, got one for %+v", dead)
	}
}
