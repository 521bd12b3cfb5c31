// Package checks has test helpers that several packages of the ringrun command share: temporary files, and
// parsers that validate JSON logs and trace files.
package checks

import (
	"bytes"
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TempFile writes text to a new file with the given mode, and returns its path.
func TempFile(t *testing.T, text string, mode os.FileMode) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	syscall.ForkLock.RLock() // a concurrent fork would inherit the open file, and exec would fail with ETXTBSY
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(name, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
	return name
}

// DecodeLines parses a JSON log, one object a line. It checks and removes the fields ts and logger.
func DecodeLines(t *testing.T, text string) []map[string]any {
	t.Helper()
	var all []map[string]any
	for line := range strings.Lines(text) {
		var o map[string]any
		if err := json.Unmarshal([]byte(line), &o); err != nil {
			t.Fatalf("%q is no object: %v", line, err)
		}
		ts, _ := o["ts"].(string)
		if _, err := time.Parse(time.RFC3339Nano, ts); err != nil || o["logger"] != "ringrun" {
			t.Errorf("%q: ts or logger is wrong", line)
		}
		delete(o, "ts")
		delete(o, "logger")
		all = append(all, o)
	}
	return all
}

// A TraceEvent is an event in Chrome's Trace Event Format; times are in microseconds.
type TraceEvent struct {
	Name string         `json:"name"`
	Cat  string         `json:"cat"`
	Ph   string         `json:"ph"`
	Ts   *float64       `json:"ts"`
	Dur  *float64       `json:"dur"`
	PID  *int           `json:"pid"`
	TID  *int           `json:"tid"`
	Args map[string]any `json:"args"`
}

func (e TraceEvent) End() float64 { return *e.Ts + *e.Dur }

// ReadTrace parses a trace file, and checks that each event has the fields that its kind requires, and
// that the spans of a thread nest.
func ReadTrace(t testing.TB, file string) []TraceEvent {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	in := json.NewDecoder(bytes.NewReader(b))
	in.DisallowUnknownFields()
	var events []TraceEvent
	if err := in.Decode(&events); err != nil {
		t.Fatalf("%v in %.200s", err, b)
	}
	threads := map[[2]int][]TraceEvent{}
	for _, e := range events {
		if e.Name == "" || e.PID == nil || e.TID == nil {
			t.Fatalf("without name, pid or tid: %+v", e)
		}
		switch e.Ph {
		case "X":
			if e.Ts == nil || e.Dur == nil || *e.Ts < 0 || *e.Dur < 0 {
				t.Fatalf("a span without ts or dur: %+v", e)
			}
			at := [2]int{*e.PID, *e.TID}
			threads[at] = append(threads[at], e)
		case "C":
			if e.Ts == nil || len(e.Args) == 0 {
				t.Fatalf("a counter without ts or args: %+v", e)
			}
		case "M":
			if name, ok := e.Args["name"].(string); !ok || name == "" {
				t.Fatalf("metadata without a name: %+v", e)
			}
		default:
			t.Fatalf("ph %q", e.Ph)
		}
	}
	for at, spans := range threads {
		checkNesting(t, at, spans)
	}
	return events
}

func checkNesting(t testing.TB, at [2]int, spans []TraceEvent) {
	t.Helper()
	slices.SortStableFunc(spans, func(a, b TraceEvent) int {
		return cmp.Or(cmp.Compare(*a.Ts, *b.Ts), -cmp.Compare(*a.Dur, *b.Dur))
	})
	const rounding = 0.002
	var open []TraceEvent
	for _, e := range spans {
		for len(open) > 0 && open[len(open)-1].End() <= *e.Ts+rounding {
			open = open[:len(open)-1]
		}
		if n := len(open); n > 0 && e.End() > open[n-1].End()+rounding {
			t.Fatalf("pid %d, tid %d: %q from %.3f to %.3f overlaps %q from %.3f to %.3f", at[0], at[1],
				e.Name, *e.Ts, e.End(), open[n-1].Name, *open[n-1].Ts, open[n-1].End())
		}
		open = append(open, e)
	}
}
