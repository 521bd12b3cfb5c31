package recorder

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/elastic/event"
)

// Copies are of this run only, bounded in number, and take nothing twice.
func TestCopies(t *testing.T) {
	s := heldCopies{run: "r", holder: "me", dir: t.TempDir()}
	for _, h := range []blackbox.Header{{Run: "other", ID: "p"}, {Run: "r"}, {Run: "r", ID: "me"}, {Run: "r", ID: strings.Repeat("x", 200)}} {
		if _, err := s.put(boxUpdate{Header: h}); err == nil {
			t.Errorf("a box of %+v was taken", h)
		}
	}
	events := []blackbox.Event{{Seq: 4, Time: 1, Kind: blackbox.Log}, {Seq: 5, Time: 2, Kind: blackbox.Log}}
	for i := range 2 * maxCopies {
		for range 2 {
			have, err := s.put(boxUpdate{Header: blackbox.Header{Run: "r", ID: fmt.Sprint("p", i)}, Events: events})
			if err != nil || have != 5 {
				t.Fatalf("has %d, %v", have, err)
			}
		}
	}
	s.close()
	all, _, _, err := blackbox.ReadFolder(s.dir)
	if err != nil || len(all) != maxCopies {
		t.Fatalf("%d copies, %v", len(all), err)
	}
	for _, r := range all {
		if len(r.Events) != 2 || r.Header.Keeper != "me" {
			t.Errorf("copy %+v", r)
		}
	}
}

// The neighbour hears at the next tick that something has happened, and else now and then.
func TestUpdateDue(t *testing.T) {
	r := &Recorder{box: blackbox.New(blackbox.Header{})}
	w := sampler{r: r}
	got := ""
	for tick := range 12 {
		r.Hear(&event.Event{Kind: event.Steps})
		if tick == 5 {
			r.Hear(&event.Event{Kind: event.Broken})
		}
		if w.updateDue() {
			got += fmt.Sprint(tick, " ")
		}
	}
	if got != "3 5 9 " {
		t.Errorf("updates after ticks %s, want 3 5 9", got)
	}
}
