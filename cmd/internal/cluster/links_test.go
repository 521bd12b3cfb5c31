package cluster

import (
	"strings"
	"testing"
)

// links returns all links between hosts of one letter each. Those for which isSlow holds carry 50 Mbit/s, and the others 200.
func links(hosts string, isSlow func(from, to rune) bool) (all Links) {
	for _, from := range hosts {
		for _, to := range strings.ReplaceAll(hosts, string(from), "") {
			l := Link{From: string(from), To: string(to), Bandwidth: 200e6 / 8}
			if isSlow(from, to) {
				l.Bandwidth /= 4
			}
			all = append(all, l)
		}
	}
	return all
}

func TestDescribe(t *testing.T) {
	const blamesC = ", and carries 50 Mbit/s; host c has a slow link, since the other hosts reach each other with 200 Mbit/s or more"
	for name, c := range map[string]struct {
		links Links
		want  string
	}{
		"all alike":     {links("abc", func(_, _ rune) bool { return false }), "is from a to b, and carries 200 Mbit/s"},
		"a slow host":   {links("abcd", func(from, to rune) bool { return from == 'c' || to == 'c' }), "is from a to c" + blamesC},
		"a slow uplink": {links("abc", func(from, _ rune) bool { return from == 'c' }), "is from c to a" + blamesC},
		"one slow path": {links("abcd", func(from, to rune) bool { return from == 'b' && to == 'c' }), "is from b to c, and carries 50 Mbit/s"},
		"two hosts":     {links("ab", func(from, _ rune) bool { return from == 'b' }), "is from b to a, and carries 50 Mbit/s"},
		"two racks":     {links("abcd", func(from, to rune) bool { return (from < 'c') != (to < 'c') }), "is from a to c, and carries 50 Mbit/s"},
	} {
		if got := c.links.Describe(); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestPlace(t *testing.T) {
	s := Survey{Links: links("abcde", func(_, _ rune) bool { return false })}
	for _, name := range "abcde" {
		s.Hosts = append(s.Hosts, Host{Name: string(name), Slots: 2})
	}

	for peers, want := range map[int]string{1: "a", 3: "a:2,b", 9: "a:2,…,e"} {
		used := s.Place(peers)
		if got := List(used); got != want || len(s.Among(used)) != len(used)*(len(used)-1) {
			t.Errorf("%d peers are on %s with the links %v, want %s", peers, got, s.Among(used), want)
		}
	}
}
