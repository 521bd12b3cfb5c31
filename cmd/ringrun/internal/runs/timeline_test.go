package runs

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
	"github.com/ringrun/ringrun/elastic"
)

// Of a long run the last part is kept.
func TestTraceRotates(t *testing.T) {
	file := filepath.Join(t.TempDir(), "long.json")
	now := time.Now()
	tl, err := newTimeline(file, 20_000, now)
	if err != nil {
		t.Fatal(err)
	}
	peers := []*tracedPeer{tl.peer(`p0-"a"`), tl.peer("p1-é")}
	at := now.UnixNano()
	for i := range 1000 {
		for _, p := range peers {
			tl.add(p, elastic.Span{Track: elastic.Phases, Name: "computing", Begin: at, End: at + 1000, Step: uint64(i)}, now)
			tl.add(p, elastic.Span{Track: elastic.Collectives, Name: "bucket 0", Begin: at - 10, End: at + 1010, Seq: uint64(i), Epoch: 2}, now)
		}
		tl.flush(2, now)
		at += 1000
	}
	if err := tl.close(); err != nil {
		t.Fatal(err)
	}
	last := 0.0
	for _, name := range []string{file, filepath.Join(filepath.Dir(file), "long.1.json")} {
		events := checks.ReadTrace(t, name)
		if st, _ := os.Stat(name); st.Size() > 25_000 || len(events) < 20 {
			t.Errorf("%s: %d bytes, %d events", name, st.Size(), len(events))
		}
		if events[0].Ph != "M" || events[0].Args["name"] != `p0-"a"` {
			t.Errorf("%s begins with %+v", name, events[0])
		}
		for _, e := range events {
			if step, ok := e.Args["step"].(float64); ok {
				last = max(last, step)
			}
		}
	}
	if names, _ := filepath.Glob(filepath.Join(filepath.Dir(file), "*")); last != 999 || len(names) != 2 {
		t.Errorf("the last step recorded is %v, in %q", last, names)
	}
}
