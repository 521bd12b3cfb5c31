package stats

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/metrics"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

func TestDiary(t *testing.T) {
	var d recentEvents
	for i := range recentSize + 10 {
		d.add(event.Note{Step: uint64(i)})
	}
	all := d.after(0)
	if len(all) != recentSize || all[0].Step != 10 || all[0].Number != 11 {
		t.Errorf("%d events from %+v on", len(all), all[0])
	}
	if late := d.after(recentSize + 8); len(late) != 2 || late[0].Number != recentSize+9 {
		t.Errorf("the last: %+v", late)
	}
	if none := d.after(recentSize + 10); len(none) != 0 {
		t.Errorf("none: %+v", none)
	}
}

// What a launcher hears is noted for watchers, if they do not see it themselves.
func TestHeard(t *testing.T) {
	x := New(Config{ID: "p0", Launcher: io.Discard})
	for _, e := range []event.Event{
		{Kind: event.Listening, ID: "p0", Addr: "10.0.0.1:1"},
		{Kind: event.Stalled, Steps: 7, Peers: []string{"p1"}, For: "p1 (computing)"},
		{Kind: event.Slow, Steps: 8, Slow: &event.SlowPeer{ID: "p1", Factor: 1.5, Cause: "swapping"}},
		{Kind: event.Recovered, Steps: 9, Slow: &event.SlowPeer{ID: "p1", Factor: 1}},
		{Kind: event.Silent, Peers: []string{"p1"}, Error: "nothing for 1s"},
		{Kind: event.Restored, File: "saved/1", Steps: 10},
		{Kind: event.Done, Steps: 11},
	} {
		x.Emit(e)
	}
	var got []string
	for _, e := range x.eventCounts.recentEvents.after(0) {
		got = append(got, fmt.Sprintf("%s %d%v %s", e.Kind, e.Step, e.Peers, e.Text))
	}
	want := []string{
		"stalled 7[p1] p1 (computing)", "slow 8[p1] p1 computes 1.5 times as long as the others (swapping)",
		"recovered 9[p1] ", "silent 0[p1] nothing for 1s", "restored 10[] saved/1",
	}
	if !slices.Equal(got, want) {
		t.Errorf("noted %q, want %q", got, want)
	}
}

// A point is made each second in which steps are committed, and when somebody
// asks although none is.
func TestHistory(t *testing.T) {
	start := time.Now()
	at := func(s float64) time.Time { return start.Add(time.Duration(s * float64(time.Second))) }
	tl := &eventCounts{}
	h := &tl.history
	h.at = start
	for i := range 25 {
		tl.Samples += 32
		tl.Step++
		h.step(at(float64(i+1)/10), tl)
	}
	if len(h.points) != 2 || math.Abs(h.points[1].Steps-10) > 0.01 || math.Abs(h.points[1].Samples-320) > 0.5 || h.points[1].Step != 20 {
		t.Fatalf("%+v", h.points)
	}
	h.addIfIdle(at(3.5), 100*time.Millisecond, tl) // five steps, and then nothing
	h.addIfIdle(at(3.7), 100*time.Millisecond, tl)
	h.addIfIdle(at(6), 100*time.Millisecond, tl)
	h.addIfIdle(at(12), 10*time.Second, tl) // a step may be under way
	if len(h.points) != 4 || h.points[3].Steps != 0 || math.Abs(h.points[2].Steps-10./3) > 0.5 {
		t.Errorf("%+v", h.points)
	}
	if late := h.after(h.points[2].Time); len(late) != 1 {
		t.Errorf("%+v", late)
	}
}

func TestObserveBounds(t *testing.T) {
	g := New(Config{Launcher: io.Discard})
	for i := range 2 * maxObserved {
		g.Observe(fmt.Sprint(i), 1)
	}
	g.Observe("3", 2)
	if n := len(g.eventCounts.Observed); n != maxObserved || g.eventCounts.Observed["3"] != 2 {
		t.Errorf("%d names, %v", n, g.eventCounts.Observed)
	}
}

// A name that is no text does not end the run when Prometheus asks.
func TestObserveNoText(t *testing.T) {
	g := New(Config{Launcher: io.Discard})
	g.Observe("loss of \xff", 1)
	h := metrics.Handler(func() (metrics.Reading, bool) {
		return metrics.Reading{ID: "p0", Observed: g.eventCounts.Observed}, true
	})
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if want := "ringrun_observed{name=\"loss of \uFFFD\"} 1"; !strings.Contains(w.Body.String(), want) {
		t.Errorf("no %s in\n%s", want, w.Body)
	}
}

// BenchmarkStep is what watching costs a step while nobody asks.
func BenchmarkStep(b *testing.B) {
	g := New(Config{Launcher: io.Discard})
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		g.Emit(event.Event{Kind: event.Step, Epoch: 1, Steps: uint64(i), Commit: event.Commit{Passes: 1}})
		g.Observe("loss", 1)
	}
}

// A line of JSON says where its peer is at that moment: nowhere, in a group, in
// another view of it.
func TestLogFields(t *testing.T) {
	var out bytes.Buffer
	l := Logger("", "json", zapcore.AddSync(&out))
	named := l.Named("membership").With(zap.String("who", "b")) // as a package keeps it
	w := New(Config{Launcher: io.Discard})
	stay := func(rank int, epoch uint64, ids ...string) {
		w.Emit(event.Event{Kind: event.Listening, ID: ids[rank]})
		w.Emit(event.Event{Kind: event.Entered, Epoch: epoch, Rank: rank, Peers: ids})
		w.SetSteps(w.Committed() + 5)
	}
	for _, tt := range []struct {
		begin func()
		want  map[string]any
	}{
		{func() {}, map[string]any{}},
		{func() { w.Annotate(l) }, map[string]any{"step": 0.0}},
		{func() { stay(1, 4, "p0", "p1") }, map[string]any{"step": 5.0, "peer": "p1", "rank": 1.0, "epoch": 4.0}},
		{func() { stay(0, 6, "p1") }, map[string]any{"step": 10.0, "peer": "p1", "rank": 0.0, "epoch": 6.0}},
	} {
		tt.begin()
		out.Reset()
		named.Info("below warn, which is the default")
		named.Warn("lost\n\"it\"", zap.Duration("waits", 1500*time.Millisecond))
		if n := strings.Count(out.String(), "\n"); n != 1 {
			t.Fatalf("%d lines: %s", n, &out)
		}
		var got map[string]any
		if err := json.Unmarshal(out.Bytes(), &got); err != nil {
			t.Fatalf("%s: %v", &out, err)
		}
		ts, _ := got["ts"].(string)
		if _, err := time.Parse(time.RFC3339Nano, ts); err != nil {
			t.Errorf("%s: %v", &out, err)
		}
		delete(got, "ts")
		for k, v := range map[string]any{"level": "warn", "logger": "membership", "msg": "lost\n\"it\"", "who": "b", "waits": 1.5} {
			tt.want[k] = v
		}
		if !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%v, want %v", got, tt.want)
		}
	}
}
