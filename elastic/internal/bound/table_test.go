package bound

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// TestTableFollowsAllPeers checks that a Table holds the Histories that the peers have themselves, also after it
// was encoded and decoded in every step.
func TestTableFollowsAllPeers(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	g, table := newGroup(5), make(Table, 5)
	for g.step < 500 {
		g.take(func(rank int) float64 {
			if rank == 3 && g.step%100 > 80 {
				return 100
			}
			return healthy["a rare class"](r, g.step)
		})

		table.Keep(&g.verdict)
		table = DecodeTable(table.Encode()).Resume(5)
		if !slices.Equal(table, g.histories) {
			t.Fatalf("step %d: the table is %+v, and the peers have %+v", g.step, table, g.histories)
		}
	}
	if g.bounded == 0 {
		t.Error("no peer was ever held")
	}
}

func TestReorder(t *testing.T) {
	table := Table{{peak: 1}, {peak: 2}, {peak: 3}}
	got := table.Reorder([]string{"a", "b", "c"}, []string{"c", "new", "a"})
	if want := (Table{{peak: 3}, {}, {peak: 1}}); !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// TestExemptOwners checks that a peer of the owner is reported in every step and never scaled, while a guest beside
// it is scaled.
func TestExemptOwners(t *testing.T) {
	g := newGroup(5)
	g.verdict.OwnersExempt = true
	g.guests[4] = true
	for range 3 * maxStrikes {
		g.takeThese(1, 64, 1, 1, 64)

		if want := []float64{1, 1, 1, 1, 1. / 64}; !slices.Equal(g.by, want) {
			t.Fatalf("step %d: the factors are %v, want %v", g.step, g.by, want)
		}
		if want := []Excess{{Rank: 1, Times: 64}}; !slices.Equal(g.verdict.Outliers, want) {
			t.Fatalf("step %d: the outliers are %v, want %v", g.step, g.verdict.Outliers, want)
		}
	}
}

// FuzzDecodeTable checks that any bytes give Histories whose reports survive the encoding of a Slot.
func FuzzDecodeTable(f *testing.F) {
	f.Add(Table{{peak: one, recent: one, steps: warmSteps}}.Encode())
	f.Add(slices.Repeat([]byte{0xff}, 2*historyBytes+1))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, h := range DecodeTable(b).Resume(2) {
			slot, by := h.Report(Contribution{Norm: 1, Share: 1})
			if r := decode(slot); r.norm != one || r.guest || r.unsafe || !(by >= 0 && by <= 1) {
				t.Errorf("%+v reports %+v with the factor %v", h, r, by)
			}
		}
	})
}
