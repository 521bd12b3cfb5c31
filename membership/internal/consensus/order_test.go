package consensus

import (
	"fmt"
	"strings"
	"testing"
)

// atHosts is like on, but gives each host an address. A capital letter is the same host under another name.
func atHosts(names string) []Peer {
	all := on(names)
	for i, p := range all {
		all[i].Addr = fmt.Sprintf("10.0.0.%d:7946", strings.ToLower(p.ID)[0])
	}
	return all
}

func TestHostsGetTheirPlacesBack(t *testing.T) {
	for _, tt := range []struct{ views, next, want string }{
		{"a1 b1 c1 d1, a1 c1 d1", "a1 c1 d1 b2", "a1 b2 c1 d1"},
		{"a1 b1 c1 d1", "a1 c1 d1 b2", "a1 b2 c1 d1"},
		{"a1 b1 c1 d1, a1 d1", "a1 d1 c2 b2 b3", "a1 b2 b3 c2 d1"},
		{"a1 b1 c1 d1, a1 d1, a1 c2 d1", "a1 c2 d1 b2", "a1 b2 c2 d1"},
		{"a1 b1 c1 d1, c1 d1", "c1 d1 b2 a2", "c1 d1 a2 b2"},
		{"a1 b1 c1, a1 c1", "a1 c1 e1 B2", "a1 B2 c1 e1"},
		{"a1 b1 c1, a1 c1", "a1 a2 c1 -1 b2", "a1 a2 b2 c1 -1"},
		{"a1 -1 b1 c1, a1 -1 c1", "a1 -1 c1 b2", "a1 -1 b2 c1"},
		{"a1", "a1 c1 b1", "a1 c1 b1"},
	} {
		order := hostOrder{near: host}
		var last View
		for _, names := range strings.Split(tt.views, ",") {
			last = View{Peers: atHosts(names)}
			order.follow(last)
		}

		got := order.restore(atHosts(tt.next), func(p Peer) bool { return !last.has(p.ID) })
		if got := show(View{Peers: got}); got != show(View{Peers: peers(tt.want)}) {
			t.Errorf("after %s, %s became %s, want %s", tt.views, tt.next, got, tt.want)
		}
	}
}
