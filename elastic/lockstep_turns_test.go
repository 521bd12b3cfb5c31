package elastic

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// placesOf returns those of a random program in their order. Some of its steps have no exchange.
func placesOf(random *rand.Rand) (all []Place) {
	for call := 1; call <= 3; call++ {
		batches := 1 + random.IntN(3)
		for batch := range batches {
			all = append(all, Place{Call: call, Batch: batch})
			for exchange := range random.IntN(4) {
				all = append(all, Place{Call: call, Batch: batch, Exchange: exchange + 1, Kind: uint64(random.IntN(2))})
			}
		}
		all = append(all, Place{Call: call, Batch: batches})
	}
	return all
}

// Wherever a broken ring leaves the peers, and whichever of them die during the turns, the others must come to one place between
// two steps. That is the first one that no peer has passed, since each further step delays the repair of their states.
func TestTurnsEndBetweenTheSameSteps(t *testing.T) {
	seeds.Each(t, 300, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		places := placesOf(random)
		peers := make([]int, 1+random.IntN(6))
		for i := range peers {
			peers[i] = random.IntN(len(places))
		}
		limit := slices.Max(peers)
		for places[limit].Exchange > 0 {
			limit++
		}

		for {
			all := []status{{Standing: &standing{}}} // a newcomer
			for _, at := range peers {
				all = append(all, status{WasShared: true, InStep: places[at].Exchange > 0, Standing: &standing{Place: places[at], CanGoOn: true}})
			}
			ranks := nextTurn(all)
			if ranks == nil {
				break
			}

			earliest := slices.Min(peers)
			for i, at := range peers {
				if hasTurn := slices.Contains(ranks, i+1); hasTurn != (at == earliest) || slices.Contains(ranks, 0) {
					t.Fatalf("the peers are at %v, and the ranks %v go on", peers, ranks)
				}
			}

			// A ring that breaks again lets only some of them finish.
			breaks := len(peers) > 1 && random.IntN(8) == 0
			for _, rank := range ranks {
				if !breaks || random.IntN(2) == 0 {
					peers[rank-1]++
				}
			}
			if breaks {
				victim := random.IntN(len(peers))
				peers = slices.Delete(peers, victim, victim+1)
			}
		}

		if at := peers[0]; slices.Min(peers) != slices.Max(peers) || places[at].Exchange > 0 || at > limit {
			t.Errorf("the turns end at %v, want one place between steps, up to %d", peers, limit)
		}
	})
}

func TestNextTurn(t *testing.T) {
	member := func(at Place) status {
		return status{WasShared: true, InStep: at.Exchange > 0, Standing: &standing{Place: at, CanGoOn: true}}
	}
	inPass := member(Place{Call: 1, Batch: 3, Exchange: 2})
	excluded := status{InStep: true, Standing: &standing{Place: Place{Call: 1, Batch: 1, Exchange: 2}, CanGoOn: true}}
	inSum := status{WasShared: true, Standing: &standing{Place: Place{Call: 1, Batch: 4}}}

	for name, tt := range map[string]struct {
		all  []status
		want []int
	}{
		"no Lockstep":                          {[]status{{WasShared: true}, {WasShared: true}}, nil},
		"an excluded peer ends its step first": {[]status{inPass, excluded}, []int{1}},
		"a peer in a Sum waits for the others": {[]status{inSum, inPass}, []int{1}},
		"all are in a Sum":                     {[]status{inSum, inSum}, nil},
		"another kind of exchange":             {[]status{inPass, member(Place{Call: 1, Batch: 3, Exchange: 2, Kind: 1}), inPass}, []int{0, 2}},
	} {
		if got := nextTurn(tt.all); !slices.Equal(got, tt.want) {
			t.Errorf("%s: the ranks %v go on, want %v", name, got, tt.want)
		}
	}
}

func TestNewPeerHasNoShareInARepeatedExchange(t *testing.T) {
	elder, newcomer := status{Steps: 5}, status{Steps: 5, Joined: 5}
	if got := sharesOfTurn([]status{elder, newcomer, elder}, []int{0, 1, 2}); !slices.Equal(got, []int{1, 0, 1}) {
		t.Errorf("shares %v, want none for the newcomer", got)
	}
	if got := sharesOfTurn([]status{elder, newcomer}, []int{1}); !slices.Equal(got, []int{1}) {
		t.Errorf("shares %v, want one for a newcomer that is alone", got)
	}
}
