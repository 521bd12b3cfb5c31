package python

import (
	"slices"
	"testing"
)

func TestFateOf(t *testing.T) {
	parts := []spans{{{10, 12}, {14, 16}}, {{12, 14}, {16, 18}}}
	account := func(rank, steps int, hasMet, needsModel bool) round {
		r := round{First: 10, Size: 4 * steps, Steps: steps, Own: parts[rank][:steps], NeedsModel: needsModel}
		if hasMet {
			r.Parts = parts
		}
		return r
	}

	for name, tt := range map[string]struct {
		accounts []round
		want     fate
	}{
		"only the ring broke":          {[]round{account(0, 2, true, false), account(1, 2, true, false)}, counted},
		"one missed the roll call":     {[]round{account(0, 2, true, true), account(1, 2, false, true)}, partial},
		"a death in an update":         {[]round{account(0, 2, true, true)}, partial},
		"a death between updates":      {[]round{account(0, 2, true, false)}, dropped},
		"survivors at different steps": {[]round{account(0, 2, false, true), account(1, 1, false, false)}, dropped},
		"a newcomer":                   {[]round{account(0, 2, true, true), {}}, dropped},
		"no rows":                      {[]round{account(0, 0, false, true)}, dropped},
	} {
		if got, _ := fateOf(tt.accounts, 8); got != tt.want {
			t.Errorf("%s: the round is %s, want %s", name, got, tt.want)
		}
	}
}

// FuzzAccounts checks that the account of another peer can add only positions of this peer's round, each once.
func FuzzAccounts(f *testing.F) {
	f.Add([]byte(`{"First":10,"Size":8,"Steps":2,"Own":[[-5,12],[11,4000000000000]]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		accounts, err := parseAccounts([][]byte{text})
		if err != nil {
			return
		}

		own := round{First: 10, Size: 8, Steps: 2, NeedsModel: true}
		_, parts := fateOf(append(accounts, own), own.Size)
		batch, _ := own.batch(parts)
		for _, part := range batch.Parts {
			isOutside := slices.ContainsFunc(part, func(p int) bool { return p < 10 || p >= 18 })
			if isOutside || !slices.IsSorted(part) || len(slices.Compact(part)) != len(part) {
				t.Errorf("%s gives the positions %v", text, part)
			}
		}
	})
}
