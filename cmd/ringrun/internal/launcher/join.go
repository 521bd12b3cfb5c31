package launcher

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

// credential finds the secret of the run. For -join it also asks the run which options its peers have; a
// task of a Slurm step that is not the first learns whom to join. The second half of this file keeps in
// touch with such a run while no worker of this launcher is in it.
func (o *options) credential(ctx context.Context, recs runs.Records, note func(string, ...any)) (runs.Credential, error) {
	if o.ticket != nil {
		return o.redeem(ctx)
	}
	if o.step == nil || o.step.Rank == 0 {
		cred, err := runs.FindCredential(o.secretFile, o.join, os.Getenv("RINGRUN_SECRET"), recs)
		if none, ok := errors.AsType[*runs.NoSecret](err); ok {
			err = fmt.Errorf("-join %w", none)
			if none.Ticket {
				err = fmt.Errorf("%w; or instead of the address a ticket (ringrun ticket, there)", err)
			}
		}
		if err == nil && len(o.join) > 0 {
			err = o.meet(ctx, cred)
		}
		return cred, err
	}
	rec, err := o.step.Meet(ctx, note)
	o.join = []string{rec.Addr}
	return runs.Credential{Secret: rec.Secret}, err
}

// redeem exchanges the ticket for the secret and the address of a peer. The ticket also has the options
// that all peers share, in case the run does not answer meet.
func (o *options) redeem(ctx context.Context) (runs.Credential, error) {
	secret, addr, err := o.ticket.Redeem(ctx)
	if err != nil {
		return runs.Credential{}, fmt.Errorf("-join: %w", err)
	}
	o.join = []string{addr}
	cred := runs.Credential{Secret: secret}
	if err := o.follow(o.ticket.Alike); err != nil {
		return cred, err
	}
	return cred, o.meet(ctx, cred)
}

// meetTime is how long meet waits. Without an answer, workers start with the options given here, and the
// run refuses them if those do not fit.
const meetTime = 1500 * time.Millisecond

// meet asks the run for the options that all its peers share. So the user need not type them, and a wrong
// one is refused before a worker starts.
func (o *options) meet(ctx context.Context, cred runs.Credential) error {
	a := runs.ClientOf(cred)
	a.Know(o.join)
	ctx, cancel := context.WithTimeout(ctx, meetTime)
	defer cancel()
	there, err := a.First(ctx)
	if err != nil || there.Epoch == 0 {
		return nil
	}
	for _, p := range there.Peers {
		o.there = append(o.there, runs.ShortName(p.ID))
	}
	return o.follow(there.Alike)
}

// follow sets the options that all peers share; alike lists those that differ from the default. It is an
// error if the user has given another value.
func (o *options) follow(alike []string) error {
	for _, s := range elastic.Alike(&o.worker) {
		value := s.Default
		for _, pair := range alike {
			if v, ours := strings.CutPrefix(pair, s.Env+"="); ours {
				value = v
			}
		}
		typed := s.String()
		if err := s.Set(value); err != nil {
			return fmt.Errorf("-join: the run has -%s %s, which this ringrun does not know: %w", s.Flag, value, err)
		}
		if slices.Contains(o.typed, s.Flag) && typed != s.String() {
			return console.Usagef("-%s %s: the peers of the run have %s: leave the option out", s.Flag, typed, s.String())
		}
	}
	return nil
}

// mostJoinAddrs is how many addresses a newcomer is given.
const mostJoinAddrs = 4

// few picks some join addresses at random, so that newcomers neither ask all peers nor all the same one.
func few(addrs []string) []string {
	if len(addrs) > mostJoinAddrs {
		addrs = slices.Clone(addrs)
		rand.Shuffle(len(addrs), func(a, b int) { addrs[a], addrs[b] = addrs[b], addrs[a] })
		addrs = addrs[:mostJoinAddrs]
	}
	return addrs
}

// An answer is what the run of another launcher says of its peers, or that it has ended well.
type answer struct {
	status elastic.Status
	err    error
	ended  bool
}

// askEvery is how often such a run is asked who its peers are.
const askEvery = time.Second

// ask polls the run that this job joins for its peers, as long as no worker of ours is in it to report
// them. It also finds out when that run has ended.
func (j *job) ask() {
	if j.others == nil || j.asking || j.othersOver || j.stopping() || j.over || j.takesPart() {
		return
	}
	j.asking = true
	j.others.Know(j.joinAddrs())
	j.background.Go(func() {
		s, err := j.others.First(j.ctx)
		j.answer(answer{status: s, err: err, ended: errors.Is(err, syscall.ECONNREFUSED) && runs.Done(j.cred.Run())})
	})
}

func (j *job) answer(a answer) {
	select {
	case j.answers <- a:
	case <-j.quit:
	}
}

// takesPart reports whether a worker of ours is in the group.
func (p *pool) takesPart() bool {
	return slices.ContainsFunc(p.workers, func(w *worker) bool { return w.state == running && w.joined })
}

// answered acts on an answer. A run that is silent may answer later; one that refuses connections at all
// its addresses is over.
func (j *job) answered(a answer) {
	lost := slices.ContainsFunc(j.workers, func(w *worker) bool { return w.joined })
	switch {
	case j.othersOver || j.stopping() || lost && j.takesPart():
		j.asking = false
		return
	case a.ended && lost:
		j.othersDone = true
		j.endOthers("the run has ended well, without the worker that was lost here")
		return
	case errors.Is(a.err, syscall.ECONNREFUSED) && lost:
		j.endOthers("no peer of the run is left at " + strings.Join(few(j.joinAddrs()), ", ") + ": it has ended, and it is not known how")
		return
	case a.err == nil && !a.ended:
		var addrs []string
		for _, p := range a.status.Peers {
			addrs = append(addrs, p.Addr)
		}
		j.notices.learnAddrs(a.status.Epoch, addrs)
		j.sendJoinAddrs()
		if lost {
			j.awaitEnd(a.status.Peers)
		}
	}
	j.timers.after(askEvery, func() {
		j.asking = false
		j.ask()
	})
}

// awaitEnd keeps a request open at some peers, which they answer when the run ends: afterwards none is
// left to ask.
func (j *job) awaitEnd(peers []elastic.StatusPeer) {
	for _, p := range peers[:min(len(peers), mostJoinAddrs)] {
		if j.awaited[p.ID] {
			continue
		}
		j.awaited[p.ID] = true
		j.background.Go(func() {
			if j.others.AwaitLast(j.ctx, p.Addr) {
				j.answer(answer{ended: true})
			}
		})
	}
}

// endOthers ends the workers here because there is no run to join any more.
func (j *job) endOthers(why string) {
	j.othersOver, j.over = true, true
	j.out.Note("%s", why)
	j.dropUnstarted()
	for i, w := range j.workers {
		if w.state == running { // it would look for the others for a while
			w.ask(asked)
			j.signal(syscall.SIGTERM, i)
		}
	}
}
