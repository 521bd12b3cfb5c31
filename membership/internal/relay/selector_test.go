package relay

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestSelector lets members come, go, fall silent and return while a peer keeps connections to
// them. It never has or opens too many, spreads them over hosts, and has them again soon.
func TestSelector(t *testing.T) {
	seeds.Each(t, 300, func(t *testing.T, seed uint64) {
		s := &members{t: t, rng: rand.New(rand.NewPCG(seed, 2)), sel: newSelector("x"), up: map[string]bool{}, hosts: map[string]string{}, conns: map[string]bool{}}
		for range 1 + s.rng.IntN(6) {
			s.birth()
		}
		for range 400 {
			if s.rng.IntN(10) == 0 {
				[]func(){s.birth, s.death, s.silence, s.silence, s.back, s.back, s.back}[s.rng.IntN(7)]()
			}
			s.step()
		}
		for id := range s.hosts {
			s.up[id] = true
		}
		for range int(2 * maxBackoff / tick) {
			s.step()
		}
		s.settled()
	})
}

// Neighbours are no substitute for a relay: however many it has, a peer calls at once where a relay may be,
// and keeps that connection.
func TestNeighboursAreNoRelays(t *testing.T) {
	s := newSelector("x")
	hosts, near := map[string]string{"a": "1", "b": "2", "c": "3"}, map[string]bool{"a": true, "b": true, "c": true}
	s.setCandidates(hosts, near)
	for id := range hosts {
		s.opened(id)
	}
	hosts["cloud"] = "4"
	s.setCandidates(hosts, near)
	for now := time.Duration(0); now < time.Minute; now += urgentBackoff {
		if dial, _ := s.next(now); !slices.Equal(dial, []string{"cloud"}) {
			t.Fatalf("after %v it dials %v", now, dial)
		}
		s.lost("cloud", now)
	}
	s.opened("cloud")
	if _, drop := s.next(time.Minute); len(drop) != 1 || drop[0] == "cloud" {
		t.Errorf("it drops %v, want one neighbour", drop)
	}
}

const tick = 100 * time.Millisecond

// members are those to whom a peer keeps connections.
type members struct {
	t     *testing.T
	rng   *rand.Rand
	sel   *selector
	now   time.Duration
	born  int
	hosts map[string]string // of the members that the peer has heard of
	up    map[string]bool   // who answers
	conns map[string]bool
	alone time.Duration // since when there is no connection though somebody answers
}

func (s *members) birth() {
	s.born++
	id := fmt.Sprint("m", s.born)
	s.hosts[id], s.up[id] = fmt.Sprint("h", s.rng.IntN(5)), true
}

func (s *members) one() string {
	if len(s.hosts) == 0 {
		return ""
	}
	return slices.Sorted(maps.Keys(s.hosts))[s.rng.IntN(len(s.hosts))]
}

func (s *members) death() {
	id := s.one()
	delete(s.hosts, id)
	delete(s.up, id)
	s.alone = s.now // perhaps nobody else has answered until now
}

func (s *members) silence() {
	s.up[s.one()] = false
	s.alone = s.now // as in death
}

func (s *members) back() {
	if id := s.one(); id != "" {
		s.up[id] = true
	}
}

func (s *members) step() {
	s.now += tick
	for id := range s.conns {
		if !s.up[id] {
			delete(s.conns, id)
			s.sel.lost(id, s.now)
		}
	}
	s.sel.setCandidates(s.hosts, nil)
	dial, drop := s.sel.next(s.now)
	if n := len(dial) + len(s.conns) - len(drop); n > wantedConns+1 && len(s.conns) > 0 || n > maxDials {
		s.t.Fatalf("%d connections, less %d, and %d more on their way", len(s.conns), len(drop), len(dial))
	}
	for _, id := range dial {
		if s.conns[id] {
			s.t.Fatalf("a second connection to %s", id)
		}
		if s.up[id] {
			s.conns[id] = true
			s.sel.opened(id)
		} else {
			s.sel.lost(id, s.now)
		}
	}
	for _, id := range drop {
		if !s.conns[id] {
			s.t.Fatalf("%s has no connection to close", id)
		}
		delete(s.conns, id)
		s.sel.lost(id, s.now)
	}
	answers := false
	for _, up := range s.up {
		answers = answers || up
	}
	if len(s.conns) > 0 || !answers {
		s.alone = s.now
	}
	rounds := time.Duration(1 + len(s.hosts)/maxDials) // so many are tried at a time
	if d := s.now - s.alone; d > urgentBackoff+rounds*tick {
		s.t.Fatalf("no connection for %v though somebody answers", d)
	}
}

// settled checks what must be when all answer for a while.
func (s *members) settled() {
	hosts, reached := map[string]bool{}, map[string]bool{}
	for _, h := range s.hosts {
		hosts[h] = true
	}
	for id := range s.conns {
		reached[s.hosts[id]] = true
	}
	if want := min(wantedConns, len(s.hosts)); len(s.conns) != want || len(reached) != min(want, len(hosts)) {
		s.t.Errorf("connections %v to %d hosts; want %d to %d: members %v", s.conns, len(reached), want, min(want, len(hosts)), s.hosts)
	}
}
