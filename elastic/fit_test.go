package elastic

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestFit mixes peers that fit and peers that do not, in any order, some of whom may have
// trained together. Who does not fit fails, and hears in what it differs; for all others the
// ring has only broken.
func TestFit(t *testing.T) {
	same := func([]status) error { return nil }
	for _, seed := range seeds.All(5000) {
		r := rand.New(rand.NewPCG(seed, 1))
		begun := r.IntN(2) == 0
		var all []status
		wrong := map[int]bool{}
		old := 1 + r.IntN(4)
		for i := range old {
			all = append(all, status{HasState: true, WasShared: begun, mustMatch: mustMatch{Samples: someSamples}})
			if !begun && i > 0 && r.IntN(3) == 0 && 2*(len(wrong)+1) <= old { // the founder is right, with half of them at least
				wrong[i] = true
			}
		}
		for i := range r.IntN(6) {
			all = append(all, status{mustMatch: mustMatch{Samples: someSamples}})
			if r.IntN(2) == 0 {
				wrong[old+i] = true
			}
		}
		for i := range all {
			all[i].ID = fmt.Sprint("p", i)
			if wrong[i] {
				all[i].Samples.Batch = []int{64, 96}[r.IntN(2)]
			}
		}
		if begun { // newcomers may stand before the others
			r.Shuffle(len(all), func(i, j int) {
				all[i], all[j] = all[j], all[i]
				wrong[i], wrong[j] = wrong[j], wrong[i]
			})
		}
		some := false
		for _, w := range wrong {
			some = some || w
		}
		for i, s := range all {
			err := checkFit(all, i, same)
			is := errors.As(err, new(incompatible))
			switch {
			case is != wrong[i], !is && some != errors.Is(err, ring.ErrBroken), !some && err != nil:
				t.Fatalf("seed %d: %s of %d, wrong: %v, hears %v", seed, s.ID, len(all), wrong, err)
			case is && !strings.Contains(err.Error(), fmt.Sprint(s.ID, " has Batch:", s.Samples.Batch)):
				t.Fatalf("seed %d: %s does not hear in what it differs: %v", seed, s.ID, err)
			}
		}
	}
}

// TestSitesDoNotStartWithoutOne lets the last of four sites differ. All fail only if it is an initial peer of the owner.
func TestSitesDoNotStartWithoutOne(t *testing.T) {
	for _, tt := range []struct {
		peers   string
		steps   uint64
		allFail bool
	}{{"iiii", 0, true}, {"iiig", 0, false}, {"iiie", 0, false}, {"iiii", 9, false}} {
		all := statusesOf(tt.peers)
		for rank := range all {
			all[rank].Steps, all[rank].HasOwnData = tt.steps, true
		}
		all[3].Samples.Batch = 8

		for rank := range all {
			err := checkFit(all, rank, func([]status) error { return nil })
			if fails, want := errors.As(err, new(incompatible)), tt.allFail || rank == 3; fails != want {
				t.Errorf("%s after %d steps: rank %d gets %v, want it to fail: %v", tt.peers, tt.steps, rank, err, want)
			}
		}
	}
}
