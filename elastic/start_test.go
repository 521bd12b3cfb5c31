package elastic

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership"
)

// A founder that has read its data for a minute gives the others as long, and more.
func TestQuietTime(t *testing.T) {
	for _, tt := range []struct{ startup, joinWait, want time.Duration }{
		{0, 0, expectTimeout},
		{-time.Hour, 0, expectTimeout}, // clocks
		{time.Minute, 0, expectTimeout + time.Minute},
		{24 * time.Hour, 0, expectTimeout + longestStartup}, // it has done other things before
		{time.Second, 5 * time.Second, expectTimeout + 6*time.Second},
		{0, 10 * time.Minute, expectTimeout + longestJoinWait},
	} {
		if got := quietTime(tt.startup, tt.joinWait); got != tt.want {
			t.Errorf("quietTime(%v, %v) = %v, want %v", tt.startup, tt.joinWait, got, tt.want)
		}
	}
}

// A founder that is told that nobody else will come does not wait for them.
func TestLonelyFounder(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		p := c.start(2)
		<-p.began
		in := newInspector(p.g.monitor)
		in.group.Store(p.g)
		for query, want := range map[string]int{"?peers=none": http.StatusBadRequest, "?peers=1": http.StatusAccepted} {
			w := httptest.NewRecorder()
			in.mux.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/expect"+query, nil))
			if w.Code != want {
				t.Errorf("%s: status %d, want %d", query, w.Code, want)
			}
		}
		if c.wait(); !errors.Is(p.err, errNobodyCame) {
			t.Errorf("%v, want %v", p.err, errNobodyCame)
		}
	})
}

// Of two loops that begin at once in a process that a launcher has started, one is told that there is
// another. Both would be the same peer.
func TestTwoLoopsAtOnce(t *testing.T) {
	cfg := Config{
		Membership: membership.Config{ID: "p0", Run: "test", Secret: []byte("a secret of the test"), Found: true},
		hooks:      hooks{launched: true, history: new(history)},
	}
	nothing := func(context.Context, *Group) error { return nil }

	err := Run(t.Context(), cfg, func(ctx context.Context, _ *Group) error {
		if err := Run(ctx, cfg, nothing); !errors.Is(err, errTwice) {
			return fmt.Errorf("during another call: %v, want %v", err, errTwice)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := Run(t.Context(), cfg, nothing); err != nil {
		t.Errorf("after another call: %v", err)
	}
}
