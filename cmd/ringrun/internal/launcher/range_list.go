package launcher

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/rendezvous"
)

// With -nnodes MIN:MAX and a list of hosts, each round has the first hosts that answer. Only this launcher starts ranks, so
// no agreement is needed. It begins a round only if it has seen ranks of the last one end, without which the ranks on
// hosts that it cannot reach complete no collective.

// A roster is the hosts from which the rounds choose. The goroutine of watch owns it while a job runs.
type roster struct {
	rendezvous.Rules
	script  string       // of -hosts-from; "": the list does not change
	perNode int          // replaces the slots that the script prints; 0: it does not
	listed  []hosts.Host // the newest list

	hasRun    bool // a round has had its hosts
	isFailing bool // the user was told that the script fails
}

// rosterPause is the time between two attempts to reach the hosts that have no ranks.
const rosterPause = 5 * time.Second

// runOnList runs rounds until one needs no restart.
func runOnList(ctx context.Context, o options, out *console.Printer) error {
	ctx, _ = proc.Signals(ctx)
	o.roster = &roster{Rules: o.hostRange.Rules, script: o.hostsFrom, perNode: int(o.perNode), listed: o.hosts}
	o.hostsFrom = ""

	for {
		err := runJob(ctx, o, out)
		end, isRoundEnd := errors.AsType[roundEnd](err)
		if !isRoundEnd || end.Outcome == rendezvous.Aborted {
			return err
		}

		o.attempt = end.next
		if !end.wasRecalled {
			o.restarts++
		}
		if o.restarts > o.mostRestarts {
			return o.roster.NoRestart(end.Cause)
		}
	}
}

// choose sets the hosts and the workers of a round in the dialer's options.
func (r *roster) choose(ctx context.Context, x *dialer) error {
	began := time.Now()
	for isFirstTry := true; ; isFirstTry = false {
		listErr := r.refresh(ctx, x)
		if listErr != nil && !r.hasRun {
			return listErr
		}
		ready, failures := x.tryHosts(ctx, r.listed)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		switch {
		case len(ready) >= r.Least:
			for _, err := range failures {
				x.out.Note("%v; the ranks start without that host", err)
			}
			return r.seat(x, ready[:min(len(ready), r.Most)])
		case !r.hasRun && r.script == "": // the cause is more likely a mistake than an outage
			return pointToDoctor(fmt.Errorf("-nnodes %d:%d needs %s: %w", r.Least, r.Most, console.Count(r.Least, "host"), failures[0]), r.listed)
		case time.Since(began) > r.JoinTimeout:
			return errors.Join(r.TooFew(len(ready)), listErr, errors.Join(failures...))
		case isFirstTry:
			for _, err := range failures {
				x.out.Note("%v", err)
			}
			x.out.Note("the run has %s, and waits up to %v until there are %d", console.Count(len(ready), "host"), r.JoinTimeout, r.Least)
		}

		if err := proc.Sleep(ctx, rosterPause); err != nil {
			return err
		}
	}
}

func (r *roster) seat(x *dialer, chosen []hosts.Host) error {
	if err := x.opts.assign(chosen, 0); err != nil {
		return err
	}
	x.opts.tellRound(x.out, x.opts.n, len(chosen), r.hasRun)
	r.hasRun = true
	return nil
}

// refresh asks the script for the list. After an error the last list stays.
func (r *roster) refresh(ctx context.Context, x *dialer) error {
	if r.script == "" {
		return nil
	}

	finder := hosts.Finder{Script: r.script, Guard: x.installer.Guard, Note: x.out.Note}
	listed, err := finder.First(ctx, 0, 2*hosts.FindWait)
	if err != nil {
		return err
	}
	for i := range listed {
		listed[i].Slots = cmp.Or(r.perNode, listed[i].Slots)
	}
	r.listed = listed
	return nil
}

// watch returns a channel that delivers why the job's round should make way for one with other hosts.
func (r *roster) watch(j *job, x *dialer) <-chan string {
	recalls := make(chan string, 1) // the job may have ended
	j.background.Go(func() {
		for proc.Sleep(j.ctx, rosterPause) == nil {
			if why := r.findChange(j.ctx, x); why != "" {
				recalls <- why
				return
			}
		}
	})
	return recalls
}

// findChange returns "" if the round has the right hosts.
func (r *roster) findChange(ctx context.Context, x *dialer) string {
	err := r.refresh(ctx, x)
	if err != nil && ctx.Err() == nil && !r.isFailing {
		x.out.Note("%v; keeping the last list of hosts", err)
	}
	r.isFailing = err != nil

	inUse := x.opts.hosts
	if removed := hostsWithout(inUse, r.listed); len(removed) > 0 {
		return "host " + removed[0].Name + " is no longer listed by -hosts-from"
	}
	if len(inUse) == r.Most {
		return ""
	}
	if ready, _ := x.tryHosts(ctx, hostsWithout(r.listed, inUse)); len(ready) > 0 {
		return "host " + ready[0].Name + " has arrived"
	}
	return ""
}

func hostsWithout(all, some []hosts.Host) []hosts.Host {
	return slices.DeleteFunc(slices.Clone(all), func(h hosts.Host) bool {
		return slices.ContainsFunc(some, func(other hosts.Host) bool { return other.Name == h.Name })
	})
}

// tryHosts returns the hosts on which the program can be installed and an agent starts, and an error for each other one.
func (x *dialer) tryHosts(ctx context.Context, all []hosts.Host) (ready []hosts.Host, failures []error) {
	errs := make([]error, len(all))
	var trying sync.WaitGroup
	for i, h := range all {
		trying.Go(func() {
			c, err := x.lateHost(ctx, h)
			if err == nil {
				c.Close()
			}
			errs[i] = err
		})
	}
	trying.Wait()

	for i, err := range errs {
		if err == nil {
			ready = append(ready, all[i])
		} else {
			failures = append(failures, err)
		}
	}
	return ready, failures
}

// connectFailed returns the result of a job that could not connect to its hosts. After the first round of a roster, a
// host may have been lost since it was chosen.
func (o *options) connectFailed(ctx context.Context, err error, out *console.Printer) error {
	if o.roster == nil || !o.isRestart() || ctx.Err() != nil {
		return err
	}
	out.Note("%v", err)
	return roundEnd{Result: rendezvous.Result{Outcome: rendezvous.Failed, Cause: err.Error()}, next: o.attempt}
}

// abandonHosts ends a round's wait for the hosts that do not answer, if the next round can do without them. While the
// ranks train it does nothing, since only this launcher may have lost its connection.
func (l *links) abandonHosts() {
	reachesSome := slices.ContainsFunc(l.hosts, func(h *hostSlots) bool { return !h.isCutOff() && !h.catchingUp })
	isStarting := l.views.trained == 0 && !l.stopping() && l.isSettled()
	if l.opts.roster == nil || !reachesSome || !(isStarting || l.shutdown.broken) {
		return
	}

	for _, h := range l.hosts {
		if h.away && !h.gone {
			h.gone = true
			l.scheduler.loseWorkers(h, cmp.Or(h.lostWhy, "it does not answer"), true)
		}
	}
}
