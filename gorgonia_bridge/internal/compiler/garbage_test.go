package compiler

import (
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

var discarded []byte

func TestGarbageIsCollectedEarly(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))

	const results = 320 << 20
	for _, tt := range []struct {
		name      string
		collector collector
		garbage   int
		collects  bool
	}{
		{"little garbage", collector{results: results}, results / 32, false},
		{"much garbage", collector{results: results}, results / 8, true},
		{"a small machine", collector{results: 1 << 20}, results / 8, false},
		{"a slow collection", collector{results: results, took: time.Second}, results / 8, false},
	} {
		runtime.GC()
		discarded = make([]byte, tt.garbage)
		discarded = nil

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		tt.collector.collectIfDue()
		runtime.ReadMemStats(&after)
		if got := after.NumGC > before.NumGC; got != tt.collects {
			t.Errorf("%s: collected: %t, want %t", tt.name, got, tt.collects)
		}
	}
}
