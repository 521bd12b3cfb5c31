package launcher

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// Workers report what happens in the run (listening, a new view, done, failed) as JSON events, on the file
// descriptor named by RINGRUN_REPORT. Their agents forward the lines, and the job's event loop handles them here.

// report handles one [event.Event] of worker i. Events that do not change the job's state go to notices.report.
func (j *job) report(i int, line []byte) {
	var r event.Event
	if err := json.Unmarshal(line, &r); err != nil {
		j.out.Note("worker %d sent a report that is not valid JSON: %q", i, line)
		return
	}
	j.driver.Heard(i, r)
	if j.opts.isMeasured() {
		j.measuredReport(j.workers[i], r)
	}
	w := j.workers[i]
	if r.ID != "" { // a peer that rejoins has a new ID
		w.id = r.ID
		j.views.index[r.ID] = i
	}
	if !j.followTrainings(w, r) {
		return
	}
	switch r.Kind {
	case event.Joining:
		w.called = true
		w.masks = r.Count > 0
	case event.Listening:
		if j.opts.worker.Secure > 0 && !w.masks {
			j.fail("-secure: the program would send its gradients unmasked: build it with this version of ringrun, and let it call elastic.FromEnv")
			j.kill()
		}
		w.addr = r.Addr
		j.notices.listens(w)
		if j.lastListening = time.Now(); j.firstTook == 0 {
			j.firstTook = time.Since(w.began)
		}
		j.record(w)
		j.listWorkers()
		j.trace.Add(elastic.StatusPeer{ID: r.ID, Addr: r.Addr})
		if i == 0 && !j.founded && !j.stopping() {
			j.founderListens(r.Addr)
		}
	case event.Paused, event.Resumed:
		w.paused = r.Kind == event.Paused
	case event.View:
		w.called = true // the journal may have dropped its first reports
		w.paused = false
		w.wasCutOff = false
		for _, id := range r.Peers { // a worker that is about to exit may not have reported this view itself
			if i, ours := j.views.index[id]; ours {
				member := cmp.Or(j.views.former[id], j.workers[i])
				member.joined = true
				member.lastView = max(member.lastView, r.Epoch)
			}
		}
		j.notices.learnAddrs(r.Epoch, r.Addrs)
		j.views.leave(r.Left)
		j.views.awaitsState = r.TellsState
		if j.views.add(r.Epoch, r.Peers) {
			j.comeback.recordView(j, r)
			j.listWorkers()
			j.notices.newView(len(r.Peers))
			j.needsFill = j.needsFill || (j.opts.restart > 0 && slices.ContainsFunc(j.workers, j.isLeftOut)) // there may be a spare slot
		}
		j.notices.tellViews(false)
	case event.HasState:
		j.views.gotState(r.ID)
		j.notices.tellViews(false)
	case event.AllHaveState:
		j.views.trained = max(j.views.trained, r.Epoch)
		j.views.firstTrained = cmp.Or(j.views.firstTrained, r.Epoch)
		j.notices.tellViews(false)
	case event.Fixed, event.Resizable:
		j.ranksReported(r)
	case event.Complete:
		w.part = complete
	case event.Again:
		w.part = training
	case event.Draining:
		j.views.leave([]string{r.ID})
	case event.Ending:
		w.ask(asked)
		j.comeback.ended = true
	case event.Failed:
		w.fails(r)
	case event.Done, event.Drained, event.Over:
		j.finishes(i, r)
	case event.Audit:
		j.recordAudit(r.Record)
	default:
		j.notices.report(i, r)
	}
}

// strayReport handles a report of a worker that was counted as lost. The steps that it has made still count.
func (j *job) strayReport(line []byte) {
	var r event.Event
	if json.Unmarshal(line, &r) == nil && r.Kind == event.Audit {
		j.recordAudit(r.Record)
	}
}

func (j *job) recordAudit(record []byte) {
	j.notices.compareReplay(record)
	if err := j.audit.write(record); err != nil {
		j.out.Note("-audit: %v", err)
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
		j.out.Note("worker %d connected after the run had ended, so it has nothing left to do; it had completed %s", i, console.Count(int(r.Steps), "step"))
	}
	j.notices.tellViews(false)
}

// announceEvery is the interval between the requests of announceEnd.
const announceEvery = time.Second

// announceEnd repeatedly notifies the remaining workers that the run has ended. A worker that was paused or
// cut off during the last step would otherwise find no peer to learn it from.
func (j *job) announceEnd(e membership.End) {
	if j.announcingEnd || e.Epoch == 0 {
		return
	}
	j.announcingEnd = true
	a := runs.ClientOf(j.cred)
	path := "/over?" + url.Values{"group": {e.Group}, "epoch": {fmt.Sprint(e.Epoch)}, "steps": {fmt.Sprint(e.Steps)}}.Encode()
	number := j.trainings.number
	if number > 0 {
		path += fmt.Sprint("&training=", number)
	}
	var again func()
	again = func() {
		for _, w := range j.workers {
			if w.training.number != number {
				continue
			}
			if w.state == running && w.addr != "" && !j.views.finished[w.id] && w.beingTold.CompareAndSwap(false, true) {
				addr := w.addr
				j.background.Go(func() {
					defer w.beingTold.Store(false)
					_ = a.Post(j.ctx, addr, path) // a failure is retried in the next round
				})
			}
		}
		j.timers.after(announceEvery, again)
	}
	j.timers.after(announceEvery, again)
}

// founderListens starts the other workers once worker 0, which creates the run, listens at addr.
func (j *job) founderListens(addr string) {
	j.founded = true
	if j.fixed {
		j.notices.tellRanks(addr)
	} else {
		j.notices.tellJoin(addr, "listening; ")
	}
	if missing := j.opts.worker.MinSize - max(j.opts.n, j.opts.seat.Size); missing > 0 && j.opts.step == nil {
		j.out.Note("-min-n is %d: the run begins when other launchers have added %s", j.opts.worker.MinSize, console.Count(missing, "peer"))
	}
	if s := j.opts.step; s != nil {
		remove, err := s.Tell(addr, j.cred.Secret)
		if err != nil {
			j.fail("cannot publish the run's address to the other tasks of the Slurm step: %v", err)
			return
		}
		j.unrecord = append(j.unrecord, remove)
	}
	for i, w := range j.workers {
		if w.state == waiting {
			j.start(i, []string{addr})
		}
	}
	j.direct([]string{addr})
	j.lowerExpected()
	j.fill() // hosts may have been added
}
