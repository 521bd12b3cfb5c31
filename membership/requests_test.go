package membership

import (
	"net/http"
	"testing"
	"time"
)

// reportDead sends the request of a launcher, with the rights of a node, and returns its status.
func (w *world) reportDead(from, to *Node, id string) int {
	w.Helper()
	client, err := from.ControlClient()
	if err != nil {
		w.Fatal(err)
	}
	response, err := client.Post("http://"+to.Addr()+"/dead?id="+id, "", nil)
	if err != nil {
		w.Fatal(err)
	}
	response.Body.Close()
	return response.StatusCode
}

// TestReportedDeathsEndAPause checks that a half continues once all the others are reported dead, and no sooner.
//
// Promise: survivors continue.
func TestReportedDeathsEndAPause(t *testing.T) {
	inMemory(t, func(w *world) {
		var link cable
		nodes := w.cutGroup(&link, Config{Control: http.NotFoundHandler()}, 0, 0, 1, 1)
		a, b := nodes[0], nodes[1]
		view := w.see(4, a)

		link.set(true)
		nodes[2].Close()
		nodes[3].Close()
		a.Renew(view.Epoch)
		w.stays(a, view, 10*time.Second)

		w.reportDead(a, b, "c")
		w.stays(a, view, 10*time.Second)
		w.reportDead(a, b, "d")
		w.see(2, a, b)
	})
}

// Promise: guests.
func TestGuestReportsNoDeath(t *testing.T) {
	inMemory(t, func(w *world) {
		owner := w.start(Config{ID: "a", Control: http.NotFoundHandler()})
		guest := w.guest(owner, "g")[0]
		second := w.start(Config{ID: "h", Secret: guest.cfg.Secret, Control: http.NotFoundHandler()}, owner)
		w.see(3, owner, guest, second)

		for _, to := range []*Node{owner, second} {
			if status := w.reportDead(guest, to, "a"); status != http.StatusForbidden {
				w.Errorf("%s answers a guest with status %d, want 403", to.ID(), status)
			}
		}
	})
}

func TestMoveNeedsAnAddressOfTheHost(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.start(Config{ID: "a", Bind: "10.0.0.1:7946", Sockets: w.net.Host("10.0.0.1", ""), Control: http.NotFoundHandler()})
		w.see(1, a)
		client, err := a.ControlClient()
		if err != nil {
			w.Fatal(err)
		}

		for to, want := range map[string]int{"eth1": http.StatusBadRequest, "10.0.0.2": http.StatusConflict} {
			response, err := client.Post("http://"+a.Addr()+"/move?to="+to, "", nil)
			if err != nil {
				w.Fatal(err)
			}
			response.Body.Close()
			if at := a.Bound(w.ctx).String(); response.StatusCode != want || at != a.Addr() {
				w.Errorf("a move to %s has status %d, want %d; the peer would listen at %s", to, response.StatusCode, want, at)
			}
		}
	})
}
