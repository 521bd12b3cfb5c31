package launcher

import (
	"fmt"
	"net/url"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/membership"
)

// An announcer tells the workers what they may have no peer left to learn from.
type announcer struct {
	*pool

	// announcingEnd is set once announceEnd has begun for the newest training.
	announcingEnd bool
}

// announceEvery is the interval between the requests of announceEnd.
const announceEvery = time.Second

// announceEnd repeatedly notifies the remaining workers that the run has ended. A worker that was paused or
// cut off during the last step would otherwise find no peer to learn it from.
func (an *announcer) announceEnd(e membership.End) {
	if an.announcingEnd || e.Epoch == 0 {
		return
	}
	an.announcingEnd = true
	a := an.system.peers(an.cred)
	path := "/over?" + url.Values{"group": {e.Group}, "epoch": {fmt.Sprint(e.Epoch)}, "steps": {fmt.Sprint(e.Steps)}}.Encode()
	number := an.run.Training
	if number > 0 {
		path += fmt.Sprint("&training=", number)
	}
	var again func()
	again = func() {
		for _, w := range an.workers {
			if w.Training.Number != number {
				continue
			}
			if w.State == life.Running && w.Addr != "" && !an.views.finished[w.id] && w.beingTold.CompareAndSwap(false, true) {
				addr := w.Addr
				an.background.Go(func() {
					defer w.beingTold.Store(false)
					_ = a.Post(an.ctx, addr, path) // a failure is retried in the next round
				})
			}
		}
		an.timers.after(announceEvery, again)
	}
	an.timers.after(announceEvery, again)
}

// meetingInterval is the pause between two rounds of assistMeetings.
const meetingInterval = 250 * time.Millisecond

// assistMeetings keeps reporting to the waiting workers which workers will not come; see membership.Meeting.
func (an *announcer) assistMeetings(client *runs.Client) {
	an.timers.after(meetingInterval, func() { an.assistMeetings(client) })

	var gone []string
	for id, i := range an.views.index {
		if w := an.workers[i]; w.State != life.Running || w.Training.Skips || w.Training.Failed {
			gone = append(gone, id)
		}
	}

	for _, w := range an.workers {
		begun := w.Training.Number < an.run.Training || an.run.Done || an.views.trained > 0
		hasNews := begun || len(gone) > 0
		if w.State != life.Running || !w.Training.Waits || !hasNews || !w.beingTold.CompareAndSwap(false, true) {
			continue
		}

		addr := w.Addr
		query := url.Values{"training": {fmt.Sprint(w.Training.Number)}, "gone": gone, "begun": {fmt.Sprint(begun)}}
		an.background.Go(func() {
			defer w.beingTold.Store(false)
			_ = client.Post(an.ctx, addr, "/meeting?"+query.Encode()) // a failure is retried in the next round
		})
	}
}
