package ending

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
	"go.uber.org/zap"
)

func strict() *zap.Logger { return zap.NewNop().WithOptions(zap.Development()) }

// Whatever happens to a peer, in any order in which it can: it is never in two phases,
// what it says of the end agrees with its phase, and it does not come back from where it
// has left.
func TestEndings(t *testing.T) {
	seen := map[Phase]int{}
	for seed := range uint64(5000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s := State{Logger: strict()}
		for range 30 {
			was := s.Phase()
			switch rng.IntN(9) {
			case 0, 1:
				if was == Training {
					s.Finish(rng.IntN(3) > 0)
				}
			case 2:
				if was == Training || was == Finished {
					s.Resume()
				}
			case 3:
				if was == Training || was == Finished || was == Complete {
					s.Again()
				}
			case 4, 5:
				if was == Finished || was == Stopped {
					s.Complete(membership.End{Steps: seed})
				}
			case 6:
				if was < Complete {
					s.Miss(&membership.EndedError{})
				}
			case 7:
				if was < Complete {
					s.Leave(Drained)
				}
			case 8:
				if was == Stopped {
					s.Leave(Alone)
				}
			}
			is := s.Phase()
			seen[is]++
			if was > Complete && is != was {
				t.Fatalf("seed %d: %v after %v", seed, is, was)
			}
			if (s.Run != nil) != (is == Complete) || (s.Late != nil) != (is == Late) || s.Left() && s.Run != nil {
				t.Fatalf("seed %d: %v, the run %+v, late %v", seed, is, s.Run, s.Late)
			}
		}
	}
	for _, p := range []Phase{Training, Finished, Stopped, Complete, Drained, Alone, Late} {
		if seen[p] == 0 {
			t.Errorf("no peer was ever %v", p)
		}
	}
}

// What cannot be is found in tests.
func TestImpossible(t *testing.T) {
	for name, do := range map[string]func(s *State){
		"complete without all steps":   func(s *State) { s.Complete(membership.End{}) },
		"alone though it trains":       func(s *State) { s.Leave(Alone) },
		"back after it was drained":    func(s *State) { s.Leave(Drained); s.Again() },
		"drained when all is complete": func(s *State) { s.Finish(true); s.Complete(membership.End{}); s.Leave(Drained) },
	} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%s: no panic", name)
				}
			}()
			do(&State{Logger: strict()})
		}()
	}
}

// A saver is a peer whose program saves several files when the run has ended.
type saver struct {
	Saves
	file int // that it is at
	dead bool
}

// Peers die wherever they are: before they write, in the middle of that, when some of the others
// have heard of it. Who lives comes through, and then all files are there. Nobody goes on
// before that, and no file is written again but for a death.
//
// Promise: one result.
func TestSaves(t *testing.T) {
	const files = 3
	seeds.Each(t, 2000, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 0))
		all := make([]*saver, 1+rng.IntN(5))
		for i := range all {
			all[i] = &saver{}
			all[i].Ask()
		}
		written, deaths := make([]int, files), 0
		die := func(p *saver) bool {
			p.dead = p.dead || rng.IntN(8) == 0
			return p.dead
		}
		busy := func(p *saver) bool { return !p.dead && p.file < files }
		for slices.ContainsFunc(all, busy) {
			view := slices.DeleteFunc(slices.Clone(all), func(p *saver) bool { return !busy(p) })
			if first := view[0]; !first.Written() && !die(first) {
				_ = first.Write(func() error { written[first.file]++; return nil })
			}
			var said []uint64
			broken := false
			for _, p := range view {
				broken = die(p) || broken
				said = append(said, p.Done())
			}
			for _, p := range view {
				if p.dead {
					deaths++
				}
				if p.dead || broken && rng.IntN(2) == 0 { // it finds that the ring has broken
					continue
				}
				for _, done := range said {
					p.Heard(done)
				}
				for ; p.Over() && p.file < files; p.file++ {
					if written[p.file] == 0 {
						t.Fatalf("a peer goes on, and nobody has written file %d", p.file)
					}
					p.Ask()
				}
			}
		}
		again := -files
		for _, n := range written {
			again += n
		}
		if living := slices.ContainsFunc(all, func(p *saver) bool { return !p.dead }); living && slices.Contains(written, 0) || again > deaths {
			t.Errorf("the files were written %v times, with %d deaths", written, deaths)
		}
	})
}
