package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
)

// The way to the launcher is blocked. Opening the detour frees the sender, and later the launcher gets what it has missed.
func TestDetour(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}

	synctest.Test(t, func(t *testing.T) {
		launcher := make(chan Event)
		d := newDetour(func(e Event) { launcher <- e })
		go func() {
			d.send(Event{Kind: EvOutput, Line: []byte("blocked")})
			d.send(Event{Kind: EvOutput, Line: []byte("later")})
			d.send(Event{Kind: EvExited, Status: 3})
		}()
		synctest.Wait()

		d.open(file)
		synctest.Wait()
		const want = "[0] blocked\n[0] later\nringrun: worker 0 failed with status 3\n"
		if text, _ := os.ReadFile(file.Name()); !strings.HasSuffix(string(text), want) {
			t.Errorf("the file has %q, want it to end with %q", text, want)
		}

		d.close()
		if first, second := <-launcher, <-launcher; string(first.Line) != "blocked" || second.Kind != EvExited {
			t.Errorf("the launcher gets %+v and %+v", first, second)
		}
	})
}
