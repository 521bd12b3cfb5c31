package rendezvous

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

var seeds = flag.Int("seeds", 200, "the number of seeds for TestSimulation")

// A world is some launchers on a network that loses, repeats and delays messages. It decides the views itself, in place of
// package membership, and each launcher learns of them in its own time.
type world struct {
	t      *testing.T
	random *rand.Rand
	rules  Rules
	now    time.Time

	view     uint64
	members  []*machine
	arrivals int
	inFlight []func()

	rounds   int               // how many have begun; each has its index as its FounderPort
	owners   map[[2]int]string // the launcher of each rank, by round and rank
	finished map[int]int       // the number of ranks that have finished, by round
	errs     []error
}

func newWorld(t *testing.T, seed, hosts int, rules Rules) *world {
	rules.LastCall = 10 * time.Second
	rules.JoinTimeout = 10 * time.Minute
	rules.Silence = time.Minute
	w := &world{
		t: t, random: rand.New(rand.NewPCG(uint64(seed), 0)), rules: rules, now: time.Unix(1, 0),
		owners: map[[2]int]string{}, finished: map[int]int{},
	}
	for range hosts {
		w.arrive()
	}
	return w
}

func (w *world) arrive() {
	w.arrivals++
	w.view++
	m := &machine{Rules: w.rules, self: fmt.Sprintf("h%d-0", w.arrivals), workers: 1 + w.arrivals%3, idleSince: w.now}
	m.newMaster = func() Master {
		w.rounds++
		return Master{FounderPort: w.rounds}
	}
	w.members = append(w.members, m)
}

func (w *world) lose(i int) {
	w.view++
	w.members = slices.Delete(w.members, i, i+1)
}

func (w *world) end(m *machine, outcome Outcome) {
	if !m.isRunning {
		return
	}
	if outcome == Finished {
		w.finished[m.round.Master.FounderPort] += m.workers
	}
	m.ranksEnded(Result{outcome, "a rank has ended"}, w.now)
}

func (w *world) oneIn(n int) bool { return w.random.IntN(n) == 0 }

func (w *world) send(deliver func()) {
	for range w.random.IntN(3) {
		w.inFlight = append(w.inFlight, deliver)
	}
}

func (w *world) run(d time.Duration) {
	for range d / beat {
		w.now = w.now.Add(beat)
		for _, m := range w.members {
			w.act(m)
		}

		due := w.inFlight
		w.inFlight = nil
		for _, deliver := range due {
			if w.oneIn(2) {
				deliver()
			} else {
				w.inFlight = append(w.inFlight, deliver)
			}
		}
		w.checkInvariants()
	}
}

// act does what a session does in one beat.
func (w *world) act(m *machine) {
	var ids []string
	for _, member := range w.members {
		ids = append(ids, member.self)
	}
	if m.view == 0 || (m.view < w.view && w.oneIn(2)) {
		m.setView(w.view, ids, w.now)
	}

	if _, err := m.tick(w.now); err != nil {
		w.errs = append(w.errs, err)
	}
	if m.stopCause != "" && w.oneIn(3) {
		w.end(m, Failed)
	}

	if leader := w.members[0]; leader != m && leader.self == m.members[0] {
		state := m.report()
		w.send(func() {
			answer := leader.answer(state, w.now)
			w.send(func() { m.obey(answer, w.now) })
		})
	}
}

func (w *world) checkInvariants() {
	running := 0
	for _, m := range w.members {
		round, seat := m.round.Master.FounderPort, m.round.Seat
		if m.verdict != nil && m.verdict.Outcome == Finished && w.finished[round] != seat.Size {
			w.t.Fatalf("%s reports success after %d of %d ranks", m.self, w.finished[round], seat.Size)
		}
		if !m.isRunning {
			continue
		}

		if running != 0 && running != round {
			w.t.Fatalf("rounds %d and %d run at once", running, round)
		}
		running = round
		if seat.Nodes < w.rules.Least || seat.First+m.workers > seat.Size || m.round.Restarts > w.rules.MostRestarts {
			w.t.Fatalf("%s runs %+v", m.self, m.round)
		}
		for rank := seat.First; rank < seat.First+m.workers; rank++ {
			if owner := w.owners[[2]int{round, rank}]; owner != "" && owner != m.self {
				w.t.Fatalf("%s and %s both have rank %d", owner, m.self, rank)
			}
			w.owners[[2]int{round, rank}] = m.self
		}
	}
}

// expect runs until all has settled, and checks the state of each launcher.
func (w *world) expect(want string) {
	w.t.Helper()
	w.run(40 * time.Second)
	for _, m := range w.members {
		got := "idle"
		switch {
		case m.verdict != nil && m.verdict.Outcome == Finished:
			got = "finished"
		case m.verdict != nil:
			got = m.verdict.Cause
		case m.isRunning:
			got = fmt.Sprintf("%d hosts, restart %d", m.round.Seat.Nodes, m.round.Restarts)
		}
		if !strings.Contains(got, want) || len(w.errs) > 0 {
			w.t.Fatalf("%s: %s, with errors %v; want %s", m.self, got, w.errs, want)
		}
	}
}

func TestOnlyFailuresCountAsRestarts(t *testing.T) {
	w := newWorld(t, 0, 1, Rules{Least: 2, Most: 4, MostRestarts: 2})
	w.expect("idle")
	w.arrive()
	w.expect("2 hosts, restart 0")
	w.arrive()
	w.expect("3 hosts, restart 0")

	w.end(w.members[2], Failed)
	w.expect("3 hosts, restart 1")
	w.lose(0)
	w.arrive()
	w.expect("3 hosts, restart 2")
	w.lose(1)
	w.expect("-max-restarts 2 allows no further restart: host h3 was lost")
}

func TestLastCallEndsWhenTheRunIsFull(t *testing.T) {
	w := newWorld(t, 0, 2, Rules{Least: 2, Most: 3})
	w.run(w.rules.LastCall / 2)
	if w.rounds != 0 {
		t.Fatal("a round has begun during the last call")
	}

	w.arrive()
	w.run(w.rules.LastCall / 2)
	if w.rounds != 1 {
		t.Fatal("the run is full, and still waits")
	}
}

func TestFinishedHostWaitsForTheOthers(t *testing.T) {
	w := newWorld(t, 0, 2, Rules{Least: 1, Most: 2})
	w.expect("2 hosts")
	w.end(w.members[0], Finished)
	w.run(2 * w.rules.JoinTimeout)
	w.end(w.members[1], Failed)
	w.expect("no further restart: host h2 reports")
}

func TestTooFewHostsGiveUp(t *testing.T) {
	w := newWorld(t, 0, 1, Rules{Least: 2, Most: 3})
	w.run(w.rules.JoinTimeout + beat)
	if got := fmt.Sprint(w.errs); !strings.Contains(got, "only 1 host after 10m0s") {
		t.Errorf("the errors are %s", got)
	}
}

// TestSimulation checks the invariants under random faults, and that the run finishes once these stop.
func TestSimulation(t *testing.T) {
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			w := newWorld(t, seed, 3, Rules{Least: 2, Most: 4, MostRestarts: 100})
			for range 30 {
				w.run(time.Duration(w.random.IntN(25)) * beat)
				if slices.ContainsFunc(w.members, func(m *machine) bool { return m.verdict != nil }) {
					return
				}

				i := w.random.IntN(len(w.members))
				switch {
				case len(w.members) > 2 && w.oneIn(4):
					w.lose(i)
				case len(w.members) < 4 && !w.oneIn(3):
					w.arrive()
				case w.oneIn(2):
					w.end(w.members[i], Finished)
				default:
					w.end(w.members[i], Failed)
				}
			}

			w.run(40 * time.Second)
			for _, m := range w.members {
				w.end(m, Finished)
			}
			w.expect("finished")
		})
	}
}

// FuzzMessages checks that no report or order makes a launcher panic, or a leader give out ranks that do not exist.
func FuzzMessages(f *testing.F) {
	f.Add([]byte(`{"From":"b","View":1,"Workers":2,"Round":{"Number":3},"Result":{"Outcome":1}}`))
	f.Add([]byte(`{"From":"b","View":1,"Workers":-2,"StopCause":"x","Verdict":{}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		for _, self := range []string{"a", "b"} {
			now := time.Unix(1, 0)
			m := machine{Rules: Rules{Least: 1, Most: 2, MostRestarts: 1}, self: self, workers: 1, newMaster: func() Master { return Master{} }}
			m.setView(1, []string{"a", "b"}, now)

			var r report
			if decode(bytes.NewReader(text), &r) == nil {
				m.answer(r, now)
			}
			var o order
			if decode(bytes.NewReader(text), &o) == nil {
				m.obey(o, now)
			}

			_, _ = m.tick(now)
			if m.isLeader() && m.isRunning && m.round.Seat.Size < 2 {
				t.Errorf("two hosts have the seat %+v", m.round.Seat)
			}
		}
	})
}
