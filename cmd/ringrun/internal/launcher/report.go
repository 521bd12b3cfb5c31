package launcher

import (
	"encoding/json"
	"fmt"
	"net/url"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// report handles one line that worker i has written to RINGRUN_REPORT, an [event.Event]. Events that
// change the state of the job are handled here; those that only concern the user go to notices.report.
func (j *job) report(i int, line []byte) {
	var r event.Event
	if err := json.Unmarshal(line, &r); err != nil {
		j.out.Note("worker %d reports what is not JSON: %q", i, line)
		return
	}
	j.driver.Heard(i, r)
	w := j.workers[i]
	if r.ID != "" { // a peer that starts anew has a new one
		w.id = r.ID
		j.views.index[r.ID] = i
	}
	switch r.Kind {
	case event.Joining:
		w.called = true
	case event.Listening:
		w.addr = r.Addr
		j.notices.listens(w)
		if j.lastCame = time.Now(); j.firstTook == 0 {
			j.firstTook = time.Since(w.began)
		}
		j.record(w)
		j.listWorkers()
		j.trace.Add(elastic.StatusPeer{ID: r.ID, Addr: r.Addr})
		if i == 0 && !j.founded && !j.stopping() {
			j.found(r.Addr)
		}
	case event.View:
		for _, id := range r.Peers { // one that ends now may not have told of it itself
			if i, ours := j.views.index[id]; ours {
				j.workers[i].joined = true
			}
		}
		j.notices.learnAddrs(r.Epoch, r.Addrs)
		j.views.leave(r.Left)
		if j.views.add(r.Epoch, r.Peers) {
			j.listWorkers()
			j.notices.newView(len(r.Peers))
		}
		j.notices.tellViews(false)
	case event.Complete:
		w.part = complete
	case event.Again:
		w.part = training
	case event.Draining:
		j.views.leave([]string{r.ID})
	case event.Ending:
		w.ask(asked)
	case event.Failed:
		w.fails(r)
	case event.Done, event.Drained, event.Over:
		j.finishes(i, r)
	case event.Audit:
		if err := j.audit.write(r.Record); err != nil {
			j.out.Note("-audit: %v", err)
		}
	default:
		j.notices.report(i, r)
	}
}

// finishes records that a worker has no more steps to make.
func (j *job) finishes(i int, r event.Event) {
	w := j.workers[i]
	j.views.finished[w.id] = true
	switch r.Kind {
	case event.Done:
		w.part, j.over = complete, true
		j.announceEnd(membership.End{Group: r.Group, Epoch: r.Epoch, Steps: r.Steps})
		j.notices.end.done(len(j.views.newest()), max(r.Own, r.Steps))
	case event.Drained:
		w.part = drained
		j.views.leave([]string{w.id})
		after := fmt.Sprintf("left after step %d", r.Steps)
		if r.Error != "" {
			after += ": " + r.Error
		}
		j.out.Of(i, "has "+after, "have "+after)
	case event.Over:
		w.part, j.over = outlived, true
		j.out.Note("worker %d comes when the run has ended, and has nothing to do any more; it had %s", i, console.Count(int(r.Steps), "step"))
	}
	j.notices.tellViews(false)
}

// announceEvery is how often workers that still run are told that the run has ended.
const announceEvery = time.Second

// announceEnd tells the workers that still run, again and again, that the run has ended. A worker that was
// stopped or cut off during the last step would otherwise find no peer to learn it from.
func (j *job) announceEnd(e membership.End) {
	if j.announced || e.Epoch == 0 {
		return
	}
	j.announced = true
	a := runs.ClientOf(j.cred)
	path := "/over?" + url.Values{"group": {e.Group}, "epoch": {fmt.Sprint(e.Epoch)}, "steps": {fmt.Sprint(e.Steps)}}.Encode()
	var again func()
	again = func() {
		for _, w := range j.workers {
			if w.state == running && w.addr != "" && !j.views.finished[w.id] && w.beingTold.CompareAndSwap(false, true) {
				addr := w.addr
				j.background.Go(func() {
					defer w.beingTold.Store(false)
					_ = a.Post(j.ctx, addr, path) // if it does not hear it, it is told again
				})
			}
		}
		j.timers.after(announceEvery, again)
	}
	j.timers.after(announceEvery, again)
}

// found starts the other workers once the founder listens.
func (j *job) found(addr string) {
	j.founded = true
	j.notices.tellJoin(addr, "listening; ")
	if s := j.opts.step; s != nil {
		remove, err := s.Tell(addr, j.cred.Secret)
		if err != nil {
			j.fail("the other tasks of the Slurm step cannot be told where to join: %v", err)
			return
		}
		j.unrecord = append(j.unrecord, remove)
	}
	for i, w := range j.workers {
		if w.state == waiting {
			j.start(i, []string{addr})
		}
	}
	j.fill() // hosts may have been added
}
