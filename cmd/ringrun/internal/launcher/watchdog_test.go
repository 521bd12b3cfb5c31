package launcher

import (
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
)

func TestWatchdogWaitsForNewsAfterSuspension(t *testing.T) {
	var wd watchdog
	start := time.Unix(1e9, 0)
	if !wd.isUpToDate(start) || !wd.isUpToDate(start.Add(watchTick)) {
		t.Fatal("a launcher that was never suspended is not up to date")
	}

	woke := start.Add(time.Hour)
	for awake := time.Duration(0); awake <= 2*life.NoticeTime; awake += watchTick {
		want := awake >= life.NoticeTime
		if got := wd.isUpToDate(woke.Add(awake)); got != want {
			t.Errorf("%v after a suspension: up to date is %v, want %v", awake, got, want)
		}
	}
}
