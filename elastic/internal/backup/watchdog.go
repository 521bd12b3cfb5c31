package backup

import (
	"context"
	"io"
	"math"
	"net/http"
	"sync/atomic"
	"time"
)

// A store may spend diskTime between two reads of a request, plus the time to flush the file at slowestDisk.
const (
	diskTime    = 10 * time.Second
	slowestDisk = 2 << 20 // bytes per second

	hangText = "the folder for backups on the other host does not answer"
)

// WithWatchdog makes the requests to a store fail while its folder hangs, since the whole run waits for the sender.
func WithWatchdog(store http.Handler) http.Handler { return &watchdog{store: store} }

type watchdog struct {
	store   http.Handler
	overdue atomic.Int32 // requests that still block a thread
}

func (d *watchdog) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if d.overdue.Load() > 0 {
		http.Error(w, hangText, http.StatusServiceUnavailable)
		return
	}

	ctx, giveUp := context.WithCancel(r.Context())
	defer giveUp()
	ended := make(chan struct{})
	limit := diskTime + time.Duration(r.ContentLength/slowestDisk)*time.Second
	timer := time.AfterFunc(limit, func() {
		d.overdue.Add(1)
		giveUp()
		<-ended
		d.overdue.Add(-1)
	})

	serve := func(w http.ResponseWriter, r *http.Request) {
		defer close(ended)
		defer timer.Stop()
		r.Body = untimedBody{r.Body, timer, limit}
		d.store.ServeHTTP(w, r)
	}

	// A TimeoutHandler runs serve in a goroutine, and answers with status 503 when ctx ends.
	http.TimeoutHandler(http.HandlerFunc(serve), math.MaxInt64, "").ServeHTTP(w, r.WithContext(ctx))
	if ctx.Err() != nil {
		_, _ = io.WriteString(w, hangText) // fails only if the sender has gone
	}
}

// An untimedBody stops a timer while the network is waited for.
type untimedBody struct {
	io.ReadCloser
	timer *time.Timer
	limit time.Duration
}

func (b untimedBody) Read(p []byte) (int, error) {
	if !b.timer.Stop() {
		return 0, http.ErrHandlerTimeout
	}
	defer b.timer.Reset(b.limit)
	return b.ReadCloser.Read(p)
}
