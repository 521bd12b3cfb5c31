package elastic

import (
	"testing"

	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

type limited struct {
	ring.Transport
	slow bool
}

func (l limited) Limits() ring.Limits { return ring.Limits{SlowToOpen: l.slow} }

type sharing struct{ ring.Sharer }

func (sharing) Limits() ring.Limits { return ring.Limits{} }

// TestMeshes: links to all others are opened where they make sums better, and cost little.
func TestMeshes(t *testing.T) {
	for _, tt := range []struct {
		codec string
		links ring.Transport
		most  int // peers that do so; 0: none
	}{
		{"raw", limited{}, 0},
		{"zstd", limited{}, 0},
		{"topk:0.001", limited{}, 0},
		{"int8", limited{}, 64},
		{"int4", limited{}, 64}, // a method that sums through a codec
		{"auto", limited{}, 64},
		{"half", limited{slow: true}, 4},
		{"half", sharing{}, 8},
	} {
		m := &rendezvous{cfg: Config{Codec: tt.codec}}
		for n := 1; n < 100; n++ {
			gen := &generation{view: membership.View{Peers: make([]membership.Peer, n)}, links: tt.links}
			if got, want := m.useMesh(gen), n > 2 && n <= tt.most; got != want {
				t.Errorf("%s among %d over %T: %v, want %v", tt.codec, n, tt.links, got, want)
			}
		}
	}
}
