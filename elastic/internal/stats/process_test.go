package stats

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"
)

// What the counters have counted in two seconds says what slows a peer down; of
// several causes the gravest counts.
func TestCause(t *testing.T) {
	const s = time.Second
	at := time.Unix(1000, 0)
	for _, tt := range []struct {
		name string
		then counters // 2 s after nothing was counted
		want reason
		text string
	}{
		{"waits for its disk", counters{faults: 1200, ran: s}, reason{paging, 600}, "waits for its disk: 600 page faults/s"},
		{"reads its program", counters{faults: 99, ran: s}, reason{}, "cause unknown"},
		{"has a limit", counters{groups: []groupTime{{s, s}}, ran: s}, reason{throttled, 50}, "limit stops it 50% of the time"},
		{"has a limit, and 8 threads", counters{groups: []groupTime{{12 * s, 4 * s}}, ran: 12 * s}, reason{throttled, 25}, "25%"},
		{"has a wide limit, and company", counters{groups: []groupTime{{15 * s, s}}, ran: 9 * s, queued: 3 * s}, reason{contended, 25}, "other load"},
		{"has a limit further up", counters{groups: []groupTime{{4 * s, 4 * s}, {s, 0}}, ran: s}, reason{throttled, 50}, "50%"},
		{"is on a full machine", counters{stolen: 30, total: 200, ran: s}, reason{stolen, 15}, "the hypervisor takes 15%"},
		{"has company", counters{ran: 1500 * time.Millisecond, queued: s / 2}, reason{contended, 25}, "other load: 25%"},
		{"has little company", counters{ran: 1900 * time.Millisecond, queued: s / 10}, reason{}, "cause unknown"},
		{"swaps, in company", counters{faults: 5000, ran: s, queued: s, groups: []groupTime{{s, s}}}, reason{paging, 2500}, "2500 page faults/s"},
		{"has a limit that is reported late", counters{groups: []groupTime{{0, 5 * s}}}, reason{throttled, 100}, "100%"},
		{"sleeps", counters{}, reason{}, "cause unknown"},
		{"waits for data", counters{ran: s / 5, computing: 2 * s}, reason{blocked, 90}, "waits 90% of the time, and not for a CPU: for its data"},
		{"waits for data now and then", counters{ran: 1500 * time.Millisecond, computing: 2 * s}, reason{}, "cause unknown"},
		{"waits for the others", counters{ran: s / 5, computing: s / 5}, reason{}, "cause unknown"},
		{"waits for data, in company", counters{ran: s / 5, queued: s / 5, computing: 2 * s}, reason{blocked, 80}, "80%"},
		{"waits for data, on a full machine", counters{stolen: 30, total: 200, ran: s / 5, computing: 2 * s}, reason{blocked, 90}, "90%"},
		{"is not told what it runs", counters{computing: 2 * s}, reason{}, "cause unknown"},
	} {
		tt.then.at = at.Add(2 * s)
		got := reasonBetween(counters{at: at, groups: make([]groupTime, len(tt.then.groups))}, tt.then)
		if got != tt.want || !strings.Contains(got.String(), tt.text) {
			t.Errorf("a peer that %s: %+v, %q; want %+v, %q", tt.name, got, got, tt.want, tt.text)
		}
	}
	if got := reasonBetween(counters{at: at, faults: 9, stolen: 9, total: 9}, counters{at: at}); got != (reason{}) {
		t.Errorf("counters that begin anew: %+v", got)
	}
}

// Nobody looks unless somebody asks. A cause passes when others have asked for a while.
func TestOldCountersAreForgotten(t *testing.T) {
	now, faults, reads := time.Unix(1000, 0), uint64(0), 0
	v := &processStats{now: func() time.Time { return now }, read: func() counters { reads++; return counters{at: now, faults: faults} }}
	if got := v.reason(); got != (reason{}) {
		t.Errorf("at first: %+v", got)
	}
	now, faults = now.Add(20*time.Second), 40_000
	for range 3 {
		if got := v.reason(); got != (reason{paging, 2000}) || reads != 2 {
			t.Errorf("after 40000 faults in 20 s: %+v, looked %d times", got, reads)
		}
		v.sample(sampleSeldom)
	}
	for range samplesKept {
		now = now.Add(sampleEvery)
		v.reason()
	}
	if got := v.reason(); got != (reason{}) || len(v.readings) > samplesKept+1 {
		t.Errorf("long after: %+v of %d looks", got, len(v.readings))
	}
}

func TestReadCounters(t *testing.T) {
	root := t.TempDir()
	if c := readCounters(root); !reflect.DeepEqual(c, counters{at: c.at}) {
		t.Errorf("without /proc: %+v", c)
	}
	for name, text := range map[string]string{
		"proc/stat":                  "cpu  100 200 300 400 500 600 700 800 900 1000\n",
		"proc/7/stat":                "7 (a) b (c) 1 2) R 1 7 7 0 7 0 9012 0 317" + strings.Repeat(" 0", 40) + "\n",
		"proc/7/task/7/schedstat":    "1500000000 20000000 431\n",
		"proc/7/task/8/schedstat":    "500000000 10000000 12\n",
		"proc/7/task/9/status":       "a thread that has just ended",
		"proc/7/cgroup":              "4:cpu:/x\n0::/a/b\n",
		"sys/fs/cgroup/a/cpu.stat":   "usage_usec 7000000\nthrottled_usec 1000000\n",
		"sys/fs/cgroup/a/b/cpu.stat": "usage_usec 100\nnr_throttled 4\nthrottled_usec 2500000\nnr_bursts 0\n",
	} {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("7", filepath.Join(root, "proc/self")); err != nil {
		t.Fatal(err)
	}
	got := readCounters(root)
	want := counters{at: got.at, faults: 317, ran: 2 * time.Second, queued: 30 * time.Millisecond, stolen: 8, total: 36}
	want.groups = []groupTime{{}, {7 * time.Second, time.Second}, {100 * time.Microsecond, 2500 * time.Millisecond}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if c := readCounters("/"); runtime.GOOS == "linux" && c.total == 0 {
		t.Errorf("of this process: %+v", c)
	}
}
