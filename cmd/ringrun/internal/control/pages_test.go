package control

import (
	"slices"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

func TestRoutes(t *testing.T) {
	at := func(id string, routes ...elastic.StatusRoute) runs.Answer {
		return runs.Answer{Peer: elastic.StatusPeer{ID: id}, Status: elastic.Status{StatusPart: elastic.StatusPart{Routes: routes}}}
	}
	got := routes([]runs.Answer{
		at("a", elastic.StatusRoute{Peer: "b", By: "tcp", Why: "dialed"}, elastic.StatusRoute{Peer: "c", From: true, By: "member"}),
		at("b", elastic.StatusRoute{Peer: "c", By: "rtc", Why: "both are at home"}),
		at("c", elastic.StatusRoute{Peer: "a", By: "member", Via: "d", Why: "no other way"}),
		{Status: elastic.Status{Link: &elastic.StatusLink{Packed: true}}},
	})
	want := []string{"from b to c by WebRTC: both are at home", "from c to a through d: no other way", "between sites gradients are compressed, without loss"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLanes(t *testing.T) {
	at := func(id string, lanes map[string]int) runs.Answer {
		return runs.Answer{Peer: elastic.StatusPeer{ID: id}, Status: elastic.Status{StatusPart: elastic.StatusPart{Lanes: lanes}}}
	}
	got := lanes([]runs.Answer{at("a", map[string]int{"c": 2, "b": 8}), at("b", nil)})
	if want := []string{"lanes (TCP connections): 8 from a to b, 2 from a to c"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := lanes([]runs.Answer{at("a", nil)}); got != nil {
		t.Errorf("with one lane for each link: %q", got)
	}
}
