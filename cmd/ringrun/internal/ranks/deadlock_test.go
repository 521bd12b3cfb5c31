package ranks

import (
	"encoding/json"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// A simulatedRank makes blocking calls, one after another.
type simulatedRank struct {
	activity
	calls []*wait
}

var simulatedGroups = [][]int{{0, 1, 2}, {0, 1}, {1, 2}}

// newSimulation returns ranks whose calls fit together, unless two of them are then swapped.
func newSimulation(chance *rand.Rand) []*simulatedRank {
	var all []*simulatedRank
	for range 3 {
		empty := activity{Started: map[int]uint64{}, Sent: make([]uint64, 3), Received: make([]uint64, 3), Reading: make([]bool, 3)}
		all = append(all, &simulatedRank{activity: empty})
	}
	collective := func(group int) {
		for _, rank := range simulatedGroups[group] {
			all[rank].calls = append(all[rank].calls, &wait{For: forCollective, Group: group, Ranks: simulatedGroups[group]})
		}
	}

	for range 6 {
		collective(chance.IntN(len(simulatedGroups)))
		pair := chance.Perm(3)
		all[pair[0]].calls = append(all[pair[0]].calls, &wait{For: forReceiver, Ranks: pair[1:2]})
		all[pair[1]].calls = append(all[pair[1]].calls, &wait{For: forMessage, Ranks: pair[:1]})
	}
	calls := all[1].calls
	if i := chance.IntN(2 * len(calls)); i+1 < len(calls) {
		calls[i], calls[i+1] = calls[i+1], calls[i]
	}
	collective(0) // the end of the script
	return all
}

// advance lets a rank begin its next call, or end the present one if it can.
func advance(all []*simulatedRank, rank int) {
	r := all[rank]
	w := r.Blocked
	switch {
	case w == nil && len(r.calls) > 0:
		r.begin()
	case w == nil:
	case w.For == forMessage && all[w.Ranks[0]].Sent[rank] > r.Received[w.Ranks[0]]:
		r.Received[w.Ranks[0]]++
		r.Reading[w.Ranks[0]] = false
		r.Blocked = nil
	case w.For == forReceiver && all[w.Ranks[0]].Received[rank] >= w.Number,
		w.For == forCollective && !slices.ContainsFunc(w.Ranks, func(i int) bool { return all[i].Started[w.Group] < w.Number }):
		r.Blocked = nil
	}
}

func (r *simulatedRank) begin() {
	w := r.calls[0]
	r.Blocked, r.calls = w, r.calls[1:]
	switch w.For {
	case forCollective:
		r.Started[w.Group]++
		w.Number = r.Started[w.Group]
	case forReceiver:
		r.Sent[w.Ranks[0]]++
		w.Number = r.Sent[w.Ranks[0]]
	case forMessage:
		r.Reading[w.Ranks[0]] = true
	}
}

// A deadlock is found if and only if the ranks never end, though their answers are of different moments.
func TestDeadlocks(t *testing.T) {
	outcomes := map[bool]int{}
	for seed := range uint64(1000) {
		chance := rand.New(rand.NewPCG(seed, 0))
		all := newSimulation(chance)

		answers := make([]activity, len(all))
		found := false
		for range 1000 {
			advance(all, chance.IntN(len(all)))
			if rank := chance.IntN(4 * len(all)); rank < len(all) {
				r := all[rank]
				answers[rank] = activity{r.Blocked, maps.Clone(r.Started), slices.Clone(r.Sent), slices.Clone(r.Received), slices.Clone(r.Reading)}
				found = found || deadlocked(answers)
			}
		}

		hangs := all[0].Blocked != nil
		if outcomes[hangs]++; found != hangs {
			t.Errorf("seed %d: the ranks hang: %v; a deadlock was found: %v", seed, hangs, found)
		}
	}
	if min(outcomes[true], outcomes[false]) < 100 {
		t.Errorf("the simulation is one-sided: %v", outcomes)
	}
}

func FuzzActivity(f *testing.F) {
	f.Add([]byte(`{"Blocked":{"For":3,"Ranks":[1]},"Sent":[0,0],"Received":[0,0],"Reading":[false,true]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		var a activity
		if json.Unmarshal(b, &a) == nil && deadlocked([]activity{a, a}) && deadlocked([]activity{a, {}}) {
			t.Error("a deadlock with a rank that runs")
		}
	})
}
