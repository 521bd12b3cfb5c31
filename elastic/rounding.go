package elastic

import (
	"bytes"
	"fmt"
)

// This file explains differences between peers that their CPU architectures may have caused. Go fuses a multiplication
// and an addition on arm64 and some other architectures, but by default not on amd64.

// explainRounding returns the cause and the remedy if the architectures of the peers account for their kinds (see
// Guide.Judge), and otherwise "". They do not if two peers of one architecture differ.
func explainRounding(peers []architecture, kinds []int) string {
	text := ""
	for i, a := range peers {
		for j, b := range peers[:i] {
			switch {
			case kinds[i] == kinds[j] || kinds[i] < 0 || kinds[j] < 0:
			case a.goarch == b.goarch:
				return ""
			case text == "":
				text = a.explainDifference(b)
			}
		}
	}
	return text
}

// An architecture is the GOARCH of a peer.
type architecture struct{ peer, goarch string }

func (s *status) architecture() architecture { return architecture{s.ID, s.Processor} }

// explainDifference returns the cause and the remedy for values that differ between two peers, or "" if the peers have
// the same architecture.
func (a architecture) explainDifference(b architecture) string {
	if a.goarch == b.goarch {
		return ""
	}
	return fmt.Sprintf("%s has the CPU architecture %s, and %s has %s: Go rounds x*y + z once on some architectures and twice on others. "+
		"To get the same bits on all, convert each such product, as in float32(x*0.7) - 0.5", a.peer, a.goarch, b.peer, b.goarch)
}

// withRounding adds the architectures to an error about the peers' data digests, if they account for the difference.
// A digest does not show whether the samples were computed or only read, so the error keeps its own advice.
func withRounding(err error, all []status) error {
	hasDigest := func(s status) bool { return len(s.Data) > 0 }
	kinds := kindsOf(all, hasDigest, func(a, b status) bool { return bytes.Equal(a.Data, b.Data) })
	if why := explainRounding(standingsOf(all, 0).architectures, kinds); why != "" {
		return fmt.Errorf("%w. If the program computes its samples, note that %s", err, why)
	}
	return err
}
