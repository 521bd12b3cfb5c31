package cut

import (
	"fmt"
	"strings"
	"testing"
)

func order(pieces, hops, ahead int) (all []string) {
	v := Waves{Pieces: pieces, Hops: hops, Ahead: ahead}
	for ok := hops > 0; ok; ok = v.Next() {
		all = append(all, fmt.Sprintf("%d.%d", v.Hop, v.Piece))
	}
	return all
}

func TestWaves(t *testing.T) {
	for _, tt := range []struct {
		pieces, hops int
		want         string
	}{
		{1, 1, "0.0"},
		{1, 3, "0.0 1.0 2.0"},
		{2, 2, "0.0 0.1 1.0 1.1"},
		{5, 3, "0.0 0.1 1.0 0.2 1.1 0.3 2.0 1.2 0.4 2.1 1.3 2.2 1.4 2.3 2.4"},
	} {
		if got := strings.Join(order(tt.pieces, tt.hops, Near), " "); got != tt.want {
			t.Errorf("%d pieces of %d hops: %s, want %s", tt.pieces, tt.hops, got, tt.want)
		}
	}
}

// TestWavesOrder: every piece comes once, after the same piece of the hop before,
// and the last one is the last piece of the last hop.
func TestWavesOrder(t *testing.T) {
	checkOrder(t, Near)
	checkOrder(t, Far)
}

func checkOrder(t *testing.T, ahead int) {
	for pieces := 1; pieces <= 3*ahead+1; pieces++ {
		for hops := 1; hops <= 7; hops++ {
			seen := map[string]bool{}
			all := order(pieces, hops, ahead)
			for _, s := range all {
				var hop, piece int
				fmt.Sscanf(s, "%d.%d", &hop, &piece)
				if seen[s] || hop > 0 && !seen[fmt.Sprintf("%d.%d", hop-1, piece)] || piece > 0 && !seen[fmt.Sprintf("%d.%d", hop, piece-1)] {
					t.Errorf("%d pieces of %d hops: %s is out of order in %v", pieces, hops, s, all)
				}
				seen[s] = true
			}
			if last := fmt.Sprintf("%d.%d", hops-1, pieces-1); len(all) != pieces*hops || all[len(all)-1] != last {
				t.Errorf("%d pieces of %d hops: %v, want all of them, up to %s", pieces, hops, all, last)
			}
		}
	}
}
