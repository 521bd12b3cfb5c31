package evaluation

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// A simulatedPeer runs a program that asks for a list of sums. Element i of a sum counts batch i, and the last element
// depends on the order of the additions.
type simulatedPeer struct {
	book   Book
	totals []Floats
}

// wants advances the program over the sums that are complete, and returns the next one.
func (p *simulatedPeer) wants(keys []Key) *Key {
	for len(p.totals) < len(keys) {
		key := keys[len(p.totals)]
		total, complete := p.book.Total(key)
		if !complete {
			return &key
		}
		p.totals = append(p.totals, total.Sums)
	}
	return nil
}

func (p *simulatedPeer) compute(t *testing.T, key Key, todo Spans, most int) {
	for batch := range todo.slice(0, most).All() {
		sums := make(Floats, key.batches()+1)
		sums[batch] = 1
		sums[len(sums)-1] = math.Sqrt(float64(batch))
		if err := p.book.Add(key, batch, Result{Sums: sums}); err != nil {
			t.Fatal(err)
		}
	}
}

// playSession plays rounds until the session ends, or its ring breaks with only some peers completing the round.
func playSession(t *testing.T, rng *rand.Rand, peers []*simulatedPeer, keys []Key) {
	var sessions []*Session
	for _, p := range peers {
		sessions = append(sessions, p.book.Open(p.wants(keys)))
	}

	first := rng.IntN(len(peers))
	for {
		var all []Message
		for _, s := range sessions {
			m, err := Parse(s.Message().Encode())
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, m)
		}

		breaks := rng.IntN(5) == 0
		answers := map[bool]bool{}
		for rank, s := range sessions {
			if breaks && rng.IntN(2) == 0 {
				continue
			}
			todo, more, err := s.Receive(all, rank, first)
			if err != nil {
				t.Fatal(err)
			}
			answers[more] = true
			if len(todo) > 0 {
				peers[rank].compute(t, *s.wants, todo, 1+rng.IntN(4))
			}
		}

		if len(answers) > 1 {
			t.Fatal("the peers disagree about the end of the session")
		}
		if breaks || answers[false] {
			return
		}
	}
}

// TestEachBatchCountsOnce lets peers die and join between sessions. All survivors must get the same bits.
func TestEachBatchCountsOnce(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var keys []Key
		for i := range 3 {
			keys = append(keys, Key{Ordinal: i, Count: 1 + rng.IntN(200), Batch: 1 + rng.IntN(9)})
		}

		peers := []*simulatedPeer{{}, {}, {}}
		for slices.ContainsFunc(peers, func(p *simulatedPeer) bool { return p.wants(keys) != nil }) {
			playSession(t, rng, peers, keys)
			switch at := rng.IntN(len(peers)); {
			case rng.IntN(4) == 0 && len(peers) > 1:
				peers = slices.Delete(peers, at, at+1)
			case rng.IntN(6) == 0:
				peers = slices.Insert(peers, at, &simulatedPeer{})
			}
		}

		for _, p := range peers {
			for i, total := range p.totals {
				counts := total[:len(total)-1]
				if slices.Min(counts) != 1 || slices.Max(counts) != 1 || !slices.Equal(total, peers[0].totals[i]) {
					t.Fatalf("seed %d, sum %d: %v, and on rank 0 %v", seed, i, total, peers[0].totals[i])
				}
			}
		}
	}
}

func TestResultsOfUnlikeShapes(t *testing.T) {
	var b Book
	key := Key{Count: 2, Batch: 1}
	if err := b.Add(key, 0, Result{Sums: Floats{1, 2}}); err != nil {
		t.Fatal(err)
	}
	if err := b.Add(key, 1, Result{Sums: Floats{1}}); err == nil || !strings.Contains(err.Error(), "same shape") {
		t.Errorf("got %v, want an error about the shape", err)
	}
}

func FuzzParse(f *testing.F) {
	key := &Key{Count: 10, Batch: 3}
	own := Part{Batches: Spans{{1, 2}}, Result: Result{Sums: Floats{math.NaN()}}}
	f.Add(Message{Wants: key, About: key, Own: own}.Encode())

	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := Parse(b)
		if err != nil {
			return
		}
		s := new(Book).Open(key)
		if todo, _, _ := s.Receive([]Message{s.Message(), m}, 0, 0); !todo.valid(key.batches()) {
			t.Errorf("the batches %v are assigned", todo)
		}
	})
}
