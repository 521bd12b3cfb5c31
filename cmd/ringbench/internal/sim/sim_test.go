package sim

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Peer 0 sends to 1 and 2; 3 also sends to 2, whose link has half the rate. So the flows to 2 get 25 bytes a second
// each, and leave 75 to the other. The second message to 1 follows the first.
func TestFlowsShareFairly(t *testing.T) {
	n := NewNet(&Cluster{Peers: []Peer{{Up: 100}, {Down: 100}, {Down: 50}, {Up: 100, Latency: Seconds(1)}}})
	var got []string
	for _, m := range [][3]int{{0, 1, 150}, {0, 2, 250}, {3, 2, 100}, {0, 1, 200}} {
		n.Send(m[0], m[1], float64(m[2]), func() { got = append(got, fmt.Sprint(m, n.Now())) })
	}
	if err := n.Run(t.Context(), Forever); err != nil || strings.Join(got, ", ") != "[0 1 150] 2s, [3 2 100] 4.5s, [0 1 200] 5s, [0 2 250] 7s" {
		t.Errorf("%v: %v", err, got)
	}
}

func TestReadGroups(t *testing.T) {
	file := filepath.Join(t.TempDir(), "cluster")
	for text, want := range map[string]string{
		"\ufeff# ours\r\n1\r\n\r\n2\tSpeed = 1, 50% rtt=4ms deaths=1m": "[{1 0 0 5 5 0s 0 0s 0s} {1 0 0 5 5 0s 1 0s 0s} {0.5 0 0 5 5 0s 1 1m0s 0s}] [{0 0s false} {0 4ms false}]",
		"3 slots=2 latency=1ms": "[{0 0s false} {5 2ms true} {5 2ms true}]",
		"2 rate=1 Gbit":         "cluster:1: rate=1: ", "2\n2 fast": `cluster:2: "fast", expected a cluster option`, "two": "expected a number of peers",
		"2 speed=1 speeds=2": "given twice", "2 deaths=1s,2s,3s": "3 deaths among 2", "2 sites=2": "sites needs", "2 rtt=1s": "give sites", "9": "9 peers, expected 2 to 8",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		var c *Cluster
		groups, err := ReadGroups(file, Group{rate: 5}, 2, 8)
		if err == nil {
			c, err = NewCluster(1, groups...)
		}
		if got := fmt.Sprint(c, err); !strings.Contains(got, want) {
			t.Errorf("%q: %s; want %s", text, got, want)
		}
	}
}
