package sampler

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

func randomLayout(rng *rand.Rand) (l Layout) {
	for k := range 1 + rng.IntN(6) {
		l = append(l, Set{Name: fmt.Sprint("set ", k), Count: 1 + rng.IntN(1<<rng.IntN(9))})
	}
	return l
}

func TestTakenIsProportional(t *testing.T) {
	for seed := range uint64(300) {
		l := randomLayout(rand.New(rand.NewPCG(seed, 0)))
		for progress := 1; progress <= l.Total(); progress++ {
			if added := l.Between(progress-1, progress); len(added) != 1 {
				t.Fatalf("%v: progress %d adds the positions %v", l, progress, added)
			}
			for k, taken := range l.Taken(progress) {
				if exact := float64(progress*l[k].Count) / float64(l.Total()); math.Abs(float64(taken)-exact) > float64(k+1)/2 {
					t.Fatalf("%v: at %d set %d has given %d, want about %.1f", l, progress, k, taken, exact)
				}
			}
		}
	}
}

// TestSetsSimulation lets peers come and go, and checks that each sample is used or missed once in each epoch.
func TestSetsSimulation(t *testing.T) {
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 1))
		layout := randomLayout(rng)
		what := Samples{Set: layout[0].Name, Count: layout[0].Count, Batch: 1 + rng.IntN(40), Epochs: 2, Local: rng.IntN(4)}
		what.Shard = 1 + rng.IntN(what.Batch)

		var s Sampler
		if err := s.Begin(what); err != nil {
			t.Fatal(err)
		}
		s.State.Joined = layout

		seen := [2][]int{}
		for !s.Done() {
			playStep(&s, rng)
			done, epoch, _ := s.Commit()
			if err := s.State.Validate(); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}

			for k, missed := range done.Missed {
				if len(missed) > 0 && len(s.Holders(layout[k].Name)) > 0 && !done.Dropped {
					t.Fatalf("seed %d: set %d has a peer, and misses %v", seed, k, missed)
				}
			}
			seen[epoch] = slices.Concat(append(done.Missed, seen[epoch], done.All)...)
		}

		for epoch, positions := range seen {
			if slices.Sort(positions); !slices.Equal(positions, layout.Between(0, layout.Total())) {
				t.Fatalf("seed %d: epoch %d of %v has had %v", seed, epoch, layout, positions)
			}
		}
	}
}

// playStep divides a step among random peers, and again after some of them have died or lost their gradient.
func playStep(s *Sampler, rng *rand.Rand) {
	names := []string{s.Local.Name}
	for _, set := range s.State.Layout() {
		names = append(names, slices.Repeat([]string{set.Name}, rng.IntN(3))...)
	}
	s.SetHolders(names)
	s.Take(0, len(names))

	var survivors []Peer
	var held []string
	for rank, part := range s.Next.Parts {
		if rank == 0 || rng.IntN(5) > 0 {
			survivors = append(survivors, Peer{HasGradient: rng.IntN(5) > 0, Positions: part})
			held = append(held, names[rank])
		}
	}
	s.SetHolders(held)
	s.Reassign(survivors, 0, false)

	if rng.IntN(10) == 0 {
		s.Drop()
	}
}

func TestLargerSetTakesLargerLocalSteps(t *testing.T) {
	layout := Layout{{Name: "a", Count: 900}, {Name: "b", Count: 100}}
	for rank, set := range layout {
		var s Sampler
		if err := s.Begin(Samples{Set: set.Name, Count: set.Count, Batch: 40, Shard: 8, Local: 5}); err != nil {
			t.Fatal(err)
		}
		s.State.Sets = layout
		s.SetHolders([]string{"a", "b"})

		var sizes []float64
		for s.Take(rank, 2); s.Accumulating(); {
			if s.Pass(); s.Own() > 0 {
				sizes = append(sizes, 8*s.Own())
			}
		}
		if want := slices.Repeat([]float64{float64(set.Count) / 25}, 5); !slices.Equal(sizes, want) {
			t.Errorf("set %s takes local steps of %v samples, want %v", set.Name, sizes, want)
		}
	}
}
