package elastic

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// These lists repeat docs/run/security.md and privacy.md, so that no request is opened to others by accident.
var (
	openToGuests = []string{
		"GET /clock", "GET /common", "GET /feature/progress", "GET /glance", "GET /last", "GET /metrics", "GET /preview",
		"GET /status", "GET /trace", "POST /blackbox",
	}
	openToOtherSites = []string{
		"GET /clock", "GET /common", "GET /feature/progress", "GET /glance", "GET /last", "GET /preview", "GET /status",
		"GET /trace", "POST /blackbox", "POST /drain", "POST /end", "POST /expect", "POST /forget", "POST /over",
	}
)

// requestAt makes a request, such as "GET /status", at the control port of a peer.
func requestAt(t *testing.T, client *http.Client, addr, request string) (status int, body string) {
	t.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(t.Context(), method, "http://"+addr+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	response, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return response.StatusCode, string(text)
}

// startIdle starts a peer that makes no step, and ends with the test.
func (c *cluster) startIdle() *Group {
	joined := make(chan *Group, 1)
	c.loop = func(_ context.Context, g *Group, _ *peer) error {
		joined <- g
		<-c.t.Context().Done()
		return nil
	}
	p := c.start(1)
	c.t.Cleanup(c.wait)

	select {
	case g := <-joined:
		return g
	case <-p.done:
		c.t.Fatal(p.err)
		return nil
	}
}

// TestRightsOfAGuest asks a peer of the owner for everything that it serves.
//
// Promise: guests.
func TestRightsOfAGuest(t *testing.T) {
	secret := []byte("the secret of the owner")
	guest := membership.Config{Run: "r", Secret: secret}
	asGuest(t, &guest)
	client, err := membership.ControlClient(guest.Secret, guest.Run)
	if err != nil {
		t.Fatal(err)
	}
	defer client.CloseIdleConnections()

	c := newCluster(t, someSamples)
	c.config = func(_ int, cfg *Config) {
		cfg.Membership.Run = guest.Run
		cfg.Membership.Secret = secret
	}
	g := c.startIdle()
	addr := g.node().Addr()

	if got := slices.Sorted(slices.Values(g.cfg.Membership.Guests.Requests)); !slices.Equal(got, openToGuests) {
		t.Fatalf("guests may %q, want %q", got, openToGuests)
	}

	// The first failure ends the test, because the last request would end this process.
	for _, request := range []string{
		"GET /output", "GET /stacks", "GET /blackbox", "GET /debug/pprof/", "GET /debug/pprof/heap", "GET /feature/backup",
		"GET /status/../stacks", "PUT /feature/backup", "POST /output", "POST /forget", "POST /expect", "POST /over",
		"POST /meeting", "POST /dead", "POST /move", "POST /drain", "POST /end",
	} {
		if status, _ := requestAt(t, client, addr, request); status != http.StatusForbidden {
			t.Fatalf("%s: status %d, want 403", request, status)
		}
	}

	for _, request := range []string{"GET /status", "GET /glance", "GET /metrics", "GET /clock"} {
		status, body := requestAt(t, client, addr, request)
		if status != http.StatusOK {
			t.Errorf("%s: status %d, want 200", request, status)
		}
		for _, form := range []string{string(secret), hex.EncodeToString(secret), base64.RawStdEncoding.EncodeToString(secret)} {
			if strings.Contains(body, form) {
				t.Errorf("%s shows the secret: %s", request, body)
			}
		}
	}
}

// Anyone may connect to the port of -metrics.
func TestMetricsPortServesNothingElse(t *testing.T) {
	c := newCluster(t, someSamples)
	c.config = func(_ int, cfg *Config) { cfg.Metrics = "127.0.0.1:0" }
	urls := make(chan string, 1)
	c.heard = func(_ *peer, e event.Event) {
		if e.Kind == event.Metrics {
			urls <- e.Addr
		}
	}
	c.startIdle()
	base := strings.TrimSuffix(<-urls, "/metrics")

	for path, want := range map[string]int{"/metrics": 200, "/status": 404, "/stacks": 404, "/blackbox": 404, "/debug/pprof/": 404} {
		if status, _ := visit(t, http.DefaultClient, base+path); status != want {
			t.Errorf("%s: status %d, want %d", path, status, want)
		}
	}
}

// TestKeyOfTheSecureSumIsSigned has a peer offer its key in the place of another.
//
// Promise: secure sum.
func TestKeyOfTheSecureSumIsSigned(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.at = func(p *peer, _ Shard) error {
			m := &p.g.member
			posing := &generation{comm: m.current().comm, view: membership.View{Peers: []membership.Peer{{ID: "other"}}}}
			_, err := exchangeKeys(c.ctx, m, posing, m.replica.save)
			return err
		}
		p := c.start(1)
		c.wait()

		if p.err == nil || !strings.Contains(p.err.Error(), "does not have a valid signature") {
			t.Errorf("%v, want a signature that is not valid", p.err)
		}
	})
}

// Promise: secure sum.
func TestRequestsOfOtherSites(t *testing.T) {
	if got := slices.Sorted(slices.Values(publicRequests)); !slices.Equal(got, openToOtherSites) {
		t.Errorf("other sites may %q, want %q", got, openToOtherSites)
	}
}

// TestBackupsGoToNoGuest checks that the files of the owner's program stay on the owner's hosts.
func TestBackupsGoToNoGuest(t *testing.T) {
	t.Parallel()
	simulate(t, func(t *testing.T) {
		c := newCluster(t, someSamples)
		c.loop = func(_ context.Context, g *Group, _ *peer) error {
			view := membership.View{Peers: []membership.Peer{
				{ID: "p0", Addr: "10.0.0.1:1"}, {ID: "g@0123abcd", Addr: "10.0.0.2:1"}, {ID: "p1", Addr: "10.0.0.3:1"},
			}}

			targets := (&backups{m: &g.member}).otherHosts(&generation{view: view})
			if len(targets) != 1 || !strings.Contains(targets[0].URL, "10.0.0.3") {
				t.Errorf("copies go to %+v, want only the host of p1", targets)
			}
			return nil
		}
		c.start(1)
		c.wait()
	})
}
