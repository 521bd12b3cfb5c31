package datafiles

import "testing"

func TestPatterns(t *testing.T) {
	const name, path = "out/m.pt", "/home/ada/out/m.pt"
	for list, want := range map[string]bool{"out/": true, "a, ./out/*.pt": true, "/home/*/out": true, ".": true, "*.pt": false, "ou": false, "/out": false} {
		var p Patterns
		if err := p.Set(list); err != nil || p.Match(name, path) != want {
			t.Errorf("%q: matches %t, error %v; want %t", list, p.Match(name, path), err, want)
		}
	}

	for _, list := range []string{"", "a,,b", "[a"} {
		if new(Patterns).Set(list) == nil {
			t.Errorf("%q was accepted", list)
		}
	}
}
