package elastic

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// peersWith returns the statuses of peers with these architectures.
func peersWith(goarchs string) (all []status) {
	for rank, goarch := range strings.Fields(goarchs) {
		all = append(all, status{ID: fmt.Sprint("p", rank), resumeInfo: resumeInfo{Processor: goarch}})
	}
	return all
}

// TestExplainRounding checks that architectures are named only if they account for all differences.
func TestExplainRounding(t *testing.T) {
	for _, tt := range []struct {
		name, goarchs string
		kinds         []int
		needsState    []bool
		want          string
	}{
		{"one of each", "amd64 arm64", []int{0, 1}, nil, "p1 has the CPU architecture arm64, and p0 has amd64"},
		{"a minority", "arm64 arm64 amd64", []int{0, 0, 2}, nil, "p2 has the CPU architecture amd64, and p0 has arm64"},
		{"no difference", "amd64 arm64", []int{0, 0}, nil, ""},
		{"one architecture", "amd64 amd64", []int{0, 1}, nil, ""},
		{"a map on each peer", "arm64 amd64 amd64", []int{0, 1, 2}, nil, ""},
		{"the other architecture abstains", "amd64 arm64", []int{0, abstains}, nil, ""},
		{"two newcomers", "amd64 arm64 arm64", nil, []bool{false, true, true}, "p2 has the CPU architecture arm64, and p0 has amd64"},
		{"a newcomer in a mixed run", "amd64 arm64 arm64", nil, []bool{false, false, true}, ""},
		{"a checkpoint", "arm64", nil, []bool{false}, ""},
	} {
		all := peersWith(tt.goarchs)
		g := new(Group)
		g.standings = standingsOf(all, len(all)-1)
		g.standings.needsState = tt.needsState

		got := GuideOf(g).ExplainRounding(tt.kinds)
		if peers, _, _ := strings.Cut(got, ":"); peers != tt.want {
			t.Errorf("%s: %q, want it to begin with %q", tt.name, got, tt.want)
		}
	}
}

// TestDigestsOfOtherArchitectures checks the error about data digests that differ.
func TestDigestsOfOtherArchitectures(t *testing.T) {
	differ := errors.New("peers read different data")
	for goarchs, wantRemedy := range map[string]bool{"amd64 arm64": true, "amd64 amd64": false} {
		all := peersWith(goarchs)
		all[0].Data = []byte{0}
		all[1].Data = []byte{1}

		err := withRounding(differ, all)
		if !errors.Is(err, differ) || strings.Contains(err.Error(), "float32(x*0.7)") != wantRemedy {
			t.Errorf("%s: %v; want the remedy for rounding: %v", goarchs, err, wantRemedy)
		}
	}
}
