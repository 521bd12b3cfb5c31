package consensus

import (
	"slices"
	"strings"
	"testing"
)

// The first letter of a name is its host; see on.
func TestAvoidBrokenLinks(t *testing.T) {
	for _, tt := range []struct{ name, view, broken, stateless, silent, want string }{
		{name: "no link", view: "a1 b1", want: "a1 b1"},
		{name: "the later end", view: "a1 b1 c1 d1", broken: "c1-b1", want: "a1 b1 d1"},
		{name: "the host behind a firewall", view: "a1 b1 c1 d1", broken: "b1-a1 c1-a1 d1-a1", want: "b1 c1 d1"},
		{name: "the smaller host", view: "a1 b1 c1 c2", broken: "b1-c1 b1-c2", want: "a1 c1 c2"},
		{name: "the ends of one host", view: "a1 a2 b1 b2", broken: "a1-b1 b2-a2", want: "a1 a2"},
		{name: "only the peer that is to blame", view: "a1 a2 b1 b2", broken: "a1-b1 a2-b1", want: "a1 a2 b2"},
		{name: "all links", view: "a1 b1 c1", broken: "a1-b1 b1-c1 c1-a1", want: "a1"},
		{name: "a newcomer first", view: "a1 b1 c1", broken: "b1-c1", stateless: "b1", want: "a1 c1"},
		{name: "the state survives", view: "a1 b1 c1", broken: "b1-a1 a1-c1", stateless: "b1 c1", want: "a1"},
		{name: "one of two newcomers", view: "a1 b1 c1", broken: "b1-c1", stateless: "b1 c1", want: "a1 b1"},
		{name: "a newcomer stays if the other end goes", view: "a1 b1 c1", broken: "a1-c1 b1-c1", stateless: "b1", want: "a1 b1"},
		{name: "an end is silent anyway", view: "a1 b1 c1", broken: "c1-b1", silent: "b1", want: "a1 c1"},
		{name: "nonsense", view: "a1 a2", broken: "a1-a2 a1-a1 a1-x1", want: "a1 a2"},
	} {
		promise := Message{Stateless: strings.Fields(tt.stateless)}
		for _, pair := range strings.Fields(tt.broken) {
			from, to, _ := strings.Cut(pair, "-")
			promise.Broken = append(promise.Broken, link{from, to})
		}
		stay := ids{}
		for _, id := range strings.Fields(tt.view) {
			stay[id] = true
		}
		delete(stay, tt.silent)

		// In a large view the promises arrive merged.
		p := proposer{
			member:   &member{view: View{Peers: on(tt.view)}},
			proposal: &proposal{promises: map[string]Message{"a1": Message{}.merge(promise)}},
			rules:    rules{near: host},
		}
		p.avoidBrokenLinks(stay)
		if got := sorted(stay); !slices.Equal(got, strings.Fields(tt.want)) {
			t.Errorf("%s: %v stay, want %s", tt.name, got, tt.want)
		}
	}
}
