package python

import (
	"encoding/json"
	"math"
	"slices"
	"testing"
)

func TestRegular(t *testing.T) {
	first := ballot{ballotTo: 4}
	for _, test := range []struct {
		name   string
		others []ballot
		want   bool
	}{
		{"two halves", []ballot{{ballotFrom: 4, ballotTo: 8}}, true},
		{"an idle peer", []ballot{{ballotPattern: 1}, {ballotFrom: 4, ballotTo: 8}}, true},
		{"sets in another order than ranks", []ballot{{ballotFrom: 6, ballotTo: 8}, {ballotFrom: 4, ballotTo: 6}}, true},
		{"a lost peer", nil, false},
		{"an overlap", []ballot{{ballotFrom: 3, ballotTo: 8}}, false},
		{"a flag", []ballot{{ballotFrom: 4, ballotTo: 8, ballotFlags: 1}}, false},
		{"another loss", []ballot{{ballotFrom: 4, ballotTo: 8, ballotPattern: 1}}, false},
		{"another batch", []ballot{{ballotFrom: 4, ballotTo: 8, ballotBatch: 1}}, false},
		{"other buffers", []ballot{{ballotFrom: 4, ballotTo: 8, ballotBuffers: 1}}, false},
	} {
		if got := regular(append([]ballot{first}, test.others...), 8); got != test.want {
			t.Errorf("%s: regular is %v, want %v", test.name, got, test.want)
		}
	}
}

// Whatever another peer sends can be passed to the script, and is regular only if each sample was computed once.
func FuzzBallots(f *testing.F) {
	f.Add(2.0, 5.0, 3.0, 0.0)
	f.Add(math.NaN(), math.Inf(1), math.Inf(-1), 1.0)
	f.Add(1e300, -1.0, 0.5, math.NaN())

	f.Fuzz(func(t *testing.T, from, to, amount, flags float64) {
		c := claim{First: 10, Size: 5}
		mine, theirs := ballot{ballotTo: 2}, ballot{from, to, amount, flags}
		all := readBallots(slices.Concat(mine[:], theirs[:]), c)

		var m means
		(&peer{claim: c}).count(&m, all)
		if _, err := json.Marshal(m); err != nil {
			t.Fatal(err)
		}

		positions := slices.Concat(consumed(all, c).Parts...)
		if regular(all, c.Size) && !slices.Equal(positions, []int{10, 11, 12, 13, 14}) {
			t.Errorf("the ballots %v are regular, and cover %v", all, positions)
		}
	})
}
