package tcp

import (
	"fmt"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
)

// group opens the transports of p0, p1, …, which know each other's addresses.
// They are closed with the test.
func group(t testing.TB, n int, change func(i int, cfg *Config)) []*Transport {
	t.Helper()
	addrs := map[string][]string{}
	var ts []*Transport
	for i := range n {
		cfg := Config{
			ID:     fmt.Sprintf("p%d", i),
			Run:    "test",
			Secret: []byte("sixteen bytes or more"),
			Resolve: func(peer string) ([]string, error) {
				return addrs[peer], nil
			},
		}
		if change != nil {
			change(i, &cfg)
		}
		tr, err := Listen(cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { tr.Close() })
		ts = append(ts, tr)
		addrs[cfg.ID] = []string{tr.Addr()}
	}
	return ts
}

// TestTransport holds links of every kind to the suite. The suites mostly wait, so they run side by
// side, however few processors there are.
//
// Promise: intact frames.
func TestTransport(t *testing.T) {
	ringtest.CheckLeaks(t)
	var suites sync.WaitGroup
	for _, tt := range []struct {
		name   string
		open   func(testing.TB, int, func(int, *Config)) []*Transport
		change func(int, *Config)
		plain  bool // connections are left to Go's netpoller, as on other systems than Linux
	}{
		{"polled", group, nil, false},
		{"plain", group, nil, true},
		{"TLS", group, always, false},
		{"plain TLS", group, always, true},
		{"one end cannot be dialed", hidden, nil, false},
		{"relayed", detouring, nil, false},
		{"several connections", group, several, false},
	} {
		suites.Go(func() {
			t.Run(tt.name, func(t *testing.T) {
				ringtest.TestTransport(t, func(t testing.TB, n int) (ts []ring.Transport) {
					for _, tr := range tt.open(t, n, tt.change) {
						tr.plain = tt.plain
						ts = append(ts, tr)
					}
					return ts
				})
			})
		})
	}
	suites.Wait()
}
