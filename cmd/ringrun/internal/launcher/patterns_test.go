package launcher

import (
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
)

func TestPatterns(t *testing.T) {
	file := agent.Written{Name: "out/m.pt", Path: "/home/ada/out/m.pt"}
	for list, want := range map[string]bool{"out/": true, "a, ./out/*.pt": true, "/home/*/out": true, ".": true, "*.pt": false, "ou": false, "/out": false} {
		var p patterns
		if err := p.Set(list); err != nil || p.match(file) != want {
			t.Errorf("%q: matches %t, error %v; want %t", list, p.match(file), err, want)
		}
	}

	for _, list := range []string{"", "a,,b", "[a"} {
		if new(patterns).Set(list) == nil {
			t.Errorf("%q was accepted", list)
		}
	}
}
