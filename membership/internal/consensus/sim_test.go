package consensus

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

const (
	troubleTicks = 400  // with faults
	calmTicks    = 1500 // afterwards, until all must have agreed
	crowd        = 8    // peers at a time
	leaveTicks   = 200  // that a peer may take to leave
	lapseTicks   = 10   // without a tick: a node takes it that the others may have given it up
)

// TestSimulation lets groups live through crashes, cuts, stops, joins, leaves and
// false suspicion on a bad network, each seed another story. What must hold is
// checked at each event (world.note), and at the end of a calm time (settled).
//
// A thorough run takes -seeds 20000. The promises assume that proofs of death are sound, and that clocks run at
// about the same rate.
//
// Promise: one group.
// Promise: survivors continue.
// Promise: planned changes.
func TestSimulation(t *testing.T) {
	var sum tally
	seeds.Each(t, 300, func(t *testing.T, seed uint64) {
		got, err := simulate(seed, plant{}, t.Logf)
		if err != nil {
			t.Fatal(err)
		}
		sum.add(got)
	})
	t.Logf("in all: %+v", sum)
	if !t.Failed() && (sum.Views == 0 || sum.Stepped == 0 || sum.Healthy == 0 && !seeds.Told()) {
		t.Errorf("nothing happened: %+v", sum)
	}
}

// TestPlantedFaults breaks the protocol on purpose, and sees the simulation find it.
//
// Promise: one group.
func TestPlantedFaults(t *testing.T) {
	const enough = 6000
	tried := []uint64{1, 7, 166, 207, 223, 420, 596, 645, 968} // each has found some fault before
	for seed := uint64(1); seed <= enough; seed++ {
		tried = append(tried, seed)
	}
	for _, p := range plants {
		t.Run(p.name, func(t *testing.T) {
			for _, seed := range tried {
				sum, err := simulate(seed, p, nil)
				if err != nil || sum.Forks > 0 {
					t.Logf("found by seed %d: %v, %+v", seed, err, sum)
					return
				}
			}
			t.Errorf("not found by %d seeds", enough)
		})
	}
}

// plants are the faults that the simulation finds; others have a script of their
// own (agreement_test.go).
var plants = []plant{
	{name: "majority of those not proven dead", quorum: majorityOfLiving},
	{name: "all that are not proven dead, however few", quorum: allLiving},
	{name: "half is enough", quorum: func(v View, dead, have ids) bool {
		members, _, missing := count(v, dead, have)
		return 2*members >= len(v.Peers) || missing == 0
	}},
	{name: "acceptor forgets its promise", step: func(a *Agreement, m *Message) {
		if m.Kind == kindPrepare || m.Kind == kindAccept {
			a.vote.promised = Ballot{}
		}
	}},
	{name: "proposer ignores accepted values", step: func(_ *Agreement, m *Message) {
		if m.Kind == kindPromise {
			m.View, m.Accepted = nil, Ballot{}
		}
	}, ready: func(a *Agreement) {
		if p := a.proposer.proposal; p != nil && p.view == nil {
			mine := p.promises[a.self.ID]
			mine.View, mine.Accepted = nil, Ballot{}
			p.promises[a.self.ID] = mine
		}
	}},
	{name: "either half is enough where somebody is preferred", quorum: func(v View, dead, have ids) bool {
		members, _, _ := count(v, dead, have)
		return quorum(v, dead, have) || v.preferred() != "" && 2*members == len(v.Members())
	}},
	{name: "half may go on when the preferred one is dead", prefer: true, quorum: func(v View, dead, have ids) bool {
		_, survivors, missing := count(v, dead, have)
		return quorum(v, dead, have) || missing == 0 && 2*survivors == len(v.Members())
	}},
	{name: "silence is proof of death", liar: true},
	{name: "those that nobody can dial give up each other", anybody: true},
	{name: "last stand at once, cut off or not", ready: func(a *Agreement) {
		a.loss.cutOff, a.loss.unsureSince = false, -1
		if a.loss.lostQuorum > listenTime {
			a.loss.lostQuorum = min(a.loss.lostQuorum, a.now-listenTime)
		}
	}},
}

// majorityOfLiving is the rule that quorum warns of first.
func majorityOfLiving(v View, dead, have ids) bool {
	members, living := 0, 0
	for _, p := range v.Peers {
		if !dead[p.ID] {
			living++
			if have[p.ID] {
				members++
			}
		}
	}
	return 2*members > living
}

// allLiving is the other.
func allLiving(v View, dead, have ids) bool {
	members, survivors, missing := count(v, dead, have)
	return 2*members > len(v.Peers) || survivors > 0 && missing == 0
}

// A tally counts what happened in a simulation.
type tally struct {
	Views, Stands, Forks, Paused, Extinct, Healthy, Stepped int
}

func (s *tally) add(o tally) {
	s.Views += o.Views
	s.Stands += o.Stands
	s.Forks += o.Forks
	s.Paused += o.Paused
	s.Extinct += o.Extinct
	s.Healthy += o.Healthy
	s.Stepped += o.Stepped
}

// A scenario decides what happens to a world.
type scenario struct {
	*world
	born     int
	chance   float64 // of an event at each tick
	outwards float64 // share of the peers that can only dial outwards
	reports  bool    // the hosts of dead peers report them now and then
	launcher bool    // a launcher does
	events   []func()
}

// simulate runs one seed and returns the first thing that must not be.
func simulate(seed uint64, p plant, logf func(string, ...any)) (sum tally, err error) {
	w := newWorld(rand.New(rand.NewPCG(seed, 1)))
	w.plant = p
	w.saw = func(format string, args ...any) {
		if logf != nil && seeds.Told() {
			logf("%5d "+format, append([]any{w.now}, args...)...)
		}
	}
	type violation struct{ error }
	w.fail = func(format string, args ...any) {
		panic(violation{fmt.Errorf("tick %d: "+format, append([]any{w.now}, args...)...)})
	}
	defer func() {
		if r := recover(); r != nil {
			v, ok := r.(violation)
			if !ok {
				panic(r)
			}
			err = v.error
		}
	}()
	s := newScenario(w)
	s.reports = seed%4 == 2
	s.launcher = seed%5 == 4
	s.run()
	sum = tally{Views: len(w.views), Stands: w.stands, Forks: min(w.forks, 1), Stepped: w.stepped}
	w.settled(&sum)
	return sum, nil
}

func newScenario(w *world) *scenario {
	s := &scenario{world: w, chance: 0.005 + 0.06*w.rng.Float64()}
	pick := func(of ...float64) float64 { return of[w.rng.IntN(len(of))] }
	w.net = conditions{loss: pick(0, 0, 0.05, 0.25), repeat: pick(0, 0.1), late: pick(0, 0, 0.02), delay: int(pick(0, 0, 3, 12))}
	w.rough = w.net.loss > 0 || w.net.delay > 0
	w.few = int(pick(0, 2, 3))
	all := []func(){s.birth, s.birth, s.birth, s.witness, s.jump, s.death, s.stopOne, s.goOn, s.goOn, s.split, s.cutOne, s.cutWay, s.mend, s.mend, s.suspect, s.suspect, s.goodbye, s.killKnown}
	for _, e := range all {
		if w.rng.IntN(3) > 0 {
			s.events = append(s.events, e)
		}
	}
	s.events = append(s.events, s.suspect)
	if w.rng.IntN(2) == 0 {
		w.net.crash = 0.001
	}
	n := 1 + w.rng.IntN(5)
	if w.rng.IntN(2) == 0 {
		s.outwards = w.rng.Float64()
	}
	names := make([]string, n)
	for i := range names {
		names[i] = s.name()
	}
	if w.rng.IntN(3) == 0 || w.plant.prefer {
		w.prefer = names[w.rng.IntN(n)]
	}
	if w.rng.IntN(2) == 0 {
		w.group(names...)
		return s
	}
	p := w.add(Peer{ID: names[0], Addr: names[0]}, true, n)
	w.flush(p)
	for _, name := range names[1:] {
		w.join(name)
	}
	return s
}

// name returns a new name; the order of names is not that of births.
func (s *scenario) name() string {
	s.born++
	name := fmt.Sprintf("%c%d", 'a'+rune(s.rng.IntN(20)), s.born)
	if s.outwards > 0 && s.rng.Float64() < s.outwards {
		name += "~"
	}
	return name
}

func (s *scenario) run() {
	for range troubleTicks {
		if s.world.chance(s.chance) {
			s.events[s.rng.IntN(len(s.events))]()
		}
		if s.reports && s.now%20 == 0 {
			s.report(s.all[s.now/20%len(s.all)])
		}
		if s.launcher && s.now%3 == 0 {
			s.reportByLauncher(s.all[s.now/3%len(s.all)])
		}
		s.step()
	}
	s.net = conditions{}
	for i := range s.queue {
		s.queue[i].due = min(s.queue[i].due, s.now+3)
	}
	s.heal()
	for _, name := range s.names {
		s.resume(s.peers[name])
	}
	for range calmTicks {
		s.step()
		if s.now%50 == 0 && s.agreed() {
			return
		}
	}
}

// one returns a random peer that is alive, or nil.
func (s *scenario) one() *process {
	var of []*process
	for _, name := range s.names {
		if p := s.peers[name]; !p.dead && !p.out {
			of = append(of, p)
		}
	}
	if len(of) == 0 {
		return nil
	}
	return of[s.rng.IntN(len(of))]
}

func (s *scenario) birth() {
	living := 0
	for _, p := range s.peers {
		if !p.dead {
			living++
		}
	}
	if living < crowd {
		s.join(s.name())
		s.saw("%s is born", s.names[len(s.names)-1])
	}
}

// witness lets a voter without a model join.
func (s *scenario) witness() {
	if len(s.awake()) < crowd {
		s.born++
		s.join(fmt.Sprintf("w%d", s.born))
		s.saw("w%d is born", s.born)
	}
}

// jump lets the clock of a peer go forward: its machine slept.
func (s *scenario) jump() {
	if p := s.one(); p != nil && !p.stopped {
		s.saw("the clock of %s jumps", p.name)
		p.a.Expire(lapseTicks + s.rng.IntN(200))
		p.troubled, s.calm = true, s.now
		s.flush(p)
	}
}

func (s *scenario) death() {
	many := 1
	if s.rng.IntN(4) == 0 {
		many = 1 + s.rng.IntN(4) // at once
	}
	for range many {
		if p := s.one(); p != nil {
			s.saw("%s dies", p.name)
			s.kill(p)
		}
	}
}

// killKnown kills all whom a peer knows that was stopped or cut off: it may be the
// last of its view, or a ghost whom newcomers have replaced.
func (s *scenario) killKnown() {
	p := s.one()
	if p == nil || !p.troubled {
		return
	}
	s.saw("all die whom %s knows", p.name)
	for _, m := range p.seen.Members() {
		if m.ID != p.name {
			s.kill(s.peers[m.ID])
		}
	}
}

func (s *scenario) stopOne() {
	if p := s.one(); p != nil {
		s.saw("%s is stopped", p.name)
		s.stop(p)
	}
}

func (s *scenario) goOn() {
	if p := s.one(); p != nil && p.stopped {
		s.saw("%s goes on", p.name)
		s.resume(p)
	}
}

// split cuts the peers in two.
func (s *scenario) split() {
	side := map[string]bool{}
	for _, name := range s.names {
		side[name] = s.rng.IntN(2) == 0
	}
	for _, a := range s.names {
		for _, b := range s.names {
			if side[a] != side[b] {
				s.sever(a, b)
			}
		}
	}
	s.saw("split: %v", side)
}

func (s *scenario) cutOne() {
	if a, b := s.one(), s.one(); a != b {
		s.saw("cut %s %s", a.name, b.name)
		s.sever(a.name, b.name)
		s.sever(b.name, a.name)
	}
}

func (s *scenario) cutWay() {
	if a, b := s.one(), s.one(); a != b {
		s.saw("cut %s to %s", a.name, b.name)
		s.sever(a.name, b.name)
	}
}

func (s *scenario) mend() {
	s.saw("all is connected")
	s.heal()
}

// suspect lets a peer ask for another view without a reason.
func (s *scenario) suspect() {
	if p := s.one(); p != nil && !p.stopped {
		s.saw("%s suspects", p.name)
		p.a.Renew(p.a.view.Epoch)
		s.flush(p)
	}
}

// goodbye lets a peer leave, or all of them, as when their job ends; another may die then.
func (s *scenario) goodbye() {
	all := []*process{s.one()}
	if s.rng.IntN(8) == 0 {
		all = s.awake()
	}
	for _, p := range all {
		if p != nil && !p.dead && !p.out && !p.stopped && !p.leaving {
			s.saw("%s leaves", p.name)
			p.leaving, p.trains, p.until = true, !peerOf(p.name).Witness && s.rng.IntN(2) == 0, s.now+leaveTicks
			p.a.Leave()
			s.flush(p)
		}
	}
	if len(all) > 1 {
		s.death()
	}
}

// members returns the peers that are in a view, and the newest view.
func (w *world) members() (in []*process, newest View) {
	for _, name := range w.names {
		p := w.peers[name]
		if p.dead || p.out || p.a.view.Epoch == 0 {
			continue
		}
		in = append(in, p)
		if v := p.a.view; newest.Epoch == 0 || descends(v.Group, newest.Group) || v.Group == newest.Group && v.Epoch > newest.Epoch {
			newest = v
		}
	}
	return in, newest
}

// agreed reports whether there is one view, of all that live, and nobody waits.
func (w *world) agreed() bool { return w.settled(nil) == "" }

// settled checks the end of a story, and returns what is not as it should be.
// That is a failure, unless a group pauses because more than half of it died
// while the rest was cut off, or a last stand was made too early.
func (w *world) settled(sum *tally) string {
	in, newest := w.members()
	problem, paused := "", false
	for _, p := range in {
		if p.a.view.Epoch != newest.Epoch || p.a.view.Group != newest.Group {
			problem = fmt.Sprintf("%s has %v of %s, others %v of %s", p.name, show(p.a.view), p.a.view.Group, show(newest), newest.Group)
		}
		if p.leaving {
			problem = p.name + " could not leave"
		}
		paused = paused || p.a.loss.pauses()
	}
	trainers := 0
	for _, m := range newest.Members() {
		if q := w.peers[m.ID]; !q.dead && !q.out && !m.Witness {
			trainers++
		}
		if w.peers[m.ID].dead {
			problem = fmt.Sprintf("%s is dead, and in %v", m.ID, show(newest))
		}
	}
	for _, p := range w.awake() {
		if len(in) > 0 && p.a.view.Epoch == 0 {
			problem = p.name + " waits to be let in"
		}
	}
	if sum == nil {
		return problem
	}
	switch {
	case len(in) == 0 || trainers == 0: // witnesses alone have nothing to go on with
		sum.Extinct++
	case problem == "":
		sum.Healthy++
	case paused && w.troubled():
		sum.Paused++
	case slices.ContainsFunc(in, func(p *process) bool { return w.unproven(p.a.view) }):
		sum.Paused++
	case w.forks > 0:
	default:
		w.fail("after the calm: %s", problem)
	}
	return problem
}

// unproven reports whether too many of a view are dead who could only dial outwards, so that
// nobody has a proof.
func (w *world) unproven(v View) bool {
	dead, living := ids{}, ids{}
	for _, m := range v.Members() {
		switch q := w.peers[m.ID]; {
		case !q.dead && !q.out:
			living[m.ID] = true
		case !onlyOut(m):
			dead[m.ID] = true
		}
	}
	return !quorum(v, dead, living)
}

// troubled reports whether anybody may have been silent for long.
func (w *world) troubled() bool {
	return w.rough || slices.ContainsFunc(w.names, func(name string) bool { return w.peers[name].troubled })
}

// TestSimulationRepeats runs a seed twice: a seed is of use only if it tells the
// same story again.
func TestSimulationRepeats(t *testing.T) {
	story := func() (out []string) {
		w := newWorld(rand.New(rand.NewPCG(7, 1)))
		w.saw = func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
		w.fail = t.Fatalf
		newScenario(w).run()
		return out
	}
	if a, b := story(), story(); !slices.Equal(a, b) {
		t.Errorf("two stories of one seed:\n%q\n%q", a, b)
	}
}
