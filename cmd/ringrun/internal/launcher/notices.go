package launcher

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/ring"
)

// notices prints the launcher's messages about the run: changes of the view, stalls, exits of workers,
// checkpoints, and the last line. All peers report the same events, so it remembers what it has printed and
// prints each once. The job's event loop calls report for every event that does not change the job's state.
type notices struct {
	*pool
	said    map[string]bool // the keys that once has printed
	stalls  stallLog
	reasons reasons
	reason  string      // the last reason for a failure that a worker reported
	hold    *time.Timer // fires when held views must be printed; see viewHold
	lastFew uint64      // the last view that had too few peers
	contact int         // the worker whose address was printed for -join
	moves   bool        // a new address for -join is about to be printed
	shut    bool        // it was said that no peer can be dialed
	page    string      // the address of the page of -ui
	saved   uint64      // steps in the newest checkpoint
	written writtenFiles
	end     lastNotice

	linkPause linkPause
}

// A linkPause is a pause for -min-n, in which a broken link keeps peers out.
type linkPause struct {
	since time.Time // zero: there was none
	view  uint64    // the last one that had too few peers
	cause string
}

// once prints a line unless one with the same key was printed.
func (n *notices) once(about, format string, args ...any) {
	if !n.said[about] {
		n.said[about] = true
		n.out.Note(format, args...)
	}
}

// report prints what the user should know of an event of worker i.
func (n *notices) report(i int, r event.Event) {
	w := n.workers[i]
	switch r.Kind {
	case event.Few:
		n.few(r.Epoch, len(r.Peers), r.Count)
		n.noteLinkPause(r.Epoch, n.named(r.Error))
	case event.Restored:
		n.restored(r)
	case event.Saved:
		n.saved = max(n.saved, r.Steps)
	case event.Idle:
		n.once("idle", "nothing is left to do: the checkpoint is of step %d, and the program asks for no more (%s). To continue, "+
			"let the program train for longer; to start from scratch, use -checkpoint-anew", r.Steps, r.For)
	case event.Lingers:
		if !n.stopping() {
			n.once("lingers", "all %d steps are done; waiting some seconds for %s, which may still connect to get the final model",
				r.Steps, console.Few(n.views.names(r.Peers)))
		}
	case event.Travels, event.Spoiled, event.Replaced, event.Unshared:
		n.once(r.For, "%s", r.For)
	case event.Sets:
		n.end.sets = r.For
	case event.Spent:
		n.end.privacy.add(r)
	case event.Absent:
		if !n.stopping() {
			n.tellViews(true)
			n.once(r.For, "%s", r.For)
		}
	case event.Bounded, event.Outlier:
		n.once(r.For, "%s", n.named(r.For))
	case event.Diverged:
		n.once(r.Error, "%s", r.Error)
	case event.Behind:
		n.once(fmt.Sprint(r.Kind, r.Steps), "%s", r.For) // all peers report it after the same step
	case event.Stalled:
		if !n.stopping() && n.stalls.isNews(r.Steps, r.Peers, r.For) {
			n.out.Note("step %d waits for %s", r.Steps, n.named(r.For))
		}
	case event.Silent:
		if len(r.Peers) == 1 && r.Peers[0] != r.ID && !n.stopping() { // ignore a peer's report about itself
			why := r.Error
			if _, text, ok := strings.Cut(why, ": "); ok { // drop the prefix that names the lane
				why = text
			}
			about := "silent " + r.Peers[0]
			if strings.Contains(why, ring.LastHeardSeparator) { // one neighbour knows that, and the other may have reported first
				n.said[about], about = true, about+", last heard"
			}
			n.once(about, "%s", n.named(why))
		}
	case event.NoLink:
		if !n.stopping() {
			n.once(fmt.Sprint(r.Kind, r.Epoch, r.For), "%s", n.named(r.Error)) // all peers of both hosts may report it
		}
	case event.Slow, event.Recovered:
		n.slow(r.Slow, r.Kind == event.Slow)
	case event.Page:
		if n.page != r.Addr { // a worker that takes over the page uses the same address
			n.page = r.Addr
			n.out.Note("see %s%s", r.Addr, w.tunnelHint(r.Addr))
		}
	case event.Metrics:
		if h := w.slot.host; w.slot.local == 0 && h.metrics != r.Addr {
			h.metrics = r.Addr
			more := ""
			if len(h.slots) > 1 {
				more = "; its other workers use the following ports"
			}
			n.out.Note("metrics of host %s: %s%s%s", h.Name, r.Addr, more, w.tunnelHint(r.Addr))
		}
	case event.Taken:
		n.taken(i, r.For, r.Addr)
	}
}

// named replaces the IDs of peers in a text by their short names.
func (n *notices) named(text string) string {
	for id, w := range n.views.index {
		text = strings.ReplaceAll(text, id, ownName(id, w))
	}
	return text
}

// few prints, once per view, that the view has fewer peers than -min-n.
func (n *notices) few(epoch uint64, have, want int) {
	if epoch <= n.lastFew || n.stopping() {
		return
	}
	n.lastFew = epoch
	n.tellViews(true)
	n.out.Note("%s in view %d, but -min-n is %d: training is paused until more peers join, for at most %v", console.Count(have, "peer"), epoch, want, n.opts.worker.MinWait)
}

// noteLinkPause records a view with too few peers. cause is the broken link that one of them knows of, or "".
func (n *notices) noteLinkPause(view uint64, cause string) {
	p := &n.linkPause
	if cause == "" || view < p.view {
		return
	}
	if p.since.IsZero() || n.views.trained >= p.view {
		p.since = time.Now()
	}
	p.view = view
	p.cause = cause
}

// taken prints that the port of -metrics or -ui is in use, unless one of our workers serves the page there.
func (n *notices) taken(i int, what, at string) {
	_, port, _ := net.SplitHostPort(at)
	host, who := n.workers[i].conn.Host.Name, ""
	switch {
	case what == "metrics":
		if port == "9400" {
			who = " (NVIDIA's dcgm-exporter usually uses it)"
		}
		n.out.Note("-metrics: port %s of host %s is taken by another program%s: there are no metrics of worker %d until it is free; choose another port",
			port, host, who, i)
	case n.page == "":
		n.once("taken", "-ui: port %s of host %s is taken by another program, or another run: the web page is unavailable until it is free; choose another port", port, host)
	}
}

// listens records a worker's port in its slot, and warns if it is not the one that -port asked for.
func (n *notices) listens(w *worker) {
	_, text, err := net.SplitHostPort(w.Addr)
	port, err2 := strconv.Atoi(text)
	if err != nil || err2 != nil || n.opts.own.outside != 0 {
		return
	}
	if s := w.slot; n.opts.port != 0 && s.port != 0 && port != s.port {
		n.once(fmt.Sprint("port ", s.port), "port %d of host %s is taken: worker %d listens at %d", s.port, w.conn.Host.Name, n.number(w), port)
	}
	w.slot.port = port
}

// learnAddrs records the addresses of a view. It says so when the last peer that can be dialed has gone, unless
// the run is ending, and when there is one again.
func (n *notices) learnAddrs(epoch uint64, addrs []string) {
	if len(addrs) == 0 || epoch < n.addrsOf {
		return
	}
	stays := slices.ContainsFunc(n.workers, func(w *worker) bool { return w.State == life.Running && w.Reason < life.Asked })
	switch was, is := slices.ContainsFunc(n.addrs, dialable), slices.ContainsFunc(addrs, dialable); {
	case epoch == n.addrsOf || n.stopping() || n.run.Over || !stays:
	case was && !is:
		n.shut = true
		end := "ringrun stop ends the run cleanly"
		if n.cred.Guest() != "" {
			end = "Ctrl-C removes this launcher's workers from the run"
		}
		n.out.Note("the last peer that accepted incoming connections has gone: no new peer can join this run, "+
			"and losing another peer may stop it. If that peer was started with -port, repeat the same command on its host to bring it back; %s", end)
	case is && n.shut:
		n.shut = false
		n.out.Note("a peer that accepts incoming connections is back: the run can be joined again")
	}
	n.addrs, n.addrsOf = addrs, epoch
}

// viewHold is how long the line about a view waits to learn how a missing worker has ended: the other
// peers cannot tell whether it was lost or has finished.
const viewHold = 500 * time.Millisecond

// newView starts the hold for a new view, and the run's clock once the first peers have joined.
func (n *notices) newView(peers int) {
	n.hold.Reset(viewHold)
	if n.end.began.IsZero() && !n.attached && len(n.opts.join) == 0 && peers >= min(n.opts.n, 2) {
		n.end.began = time.Now()
	}
}

// tellViews prints the held views whose changes can be explained, or all of them.
func (n *notices) tellViews(all bool) {
	for _, line := range n.views.lines(all, func(i int) bool { return n.workers[i].State == life.Running }) {
		if !n.stopping() {
			n.out.Note("%s", line)
		}
	}
	n.tellNewJoin()
}

// tellNewJoin prints a new -join command when the worker in the last one has exited. It waits a moment,
// in case the others are about to exit as well.
func (n *notices) tellNewJoin() {
	if n.nextContact() >= 0 && !n.moves {
		n.moves = true
		n.timers.after(viewHold, func() {
			n.moves = false
			if i := n.nextContact(); i >= 0 {
				n.contact = i
				n.tellJoin(n.workers[i].Addr, "")
			}
		})
	}
}

// nextContact returns a worker to replace n.contact if that has exited; -1 if there is no need, or no candidate.
func (n *notices) nextContact() int {
	if !n.run.TakesNewcomers() || n.opts.prog == "" || n.workers[n.contact].State == life.Running {
		return -1
	}
	return slices.IndexFunc(n.workers, func(w *worker) bool {
		return w.State == life.Running && !w.isAway() && w.Addr != "" && !membership.OnlyDialsOut(w.Addr) && !n.views.finished[w.id]
	})
}

// tellJoin prints the command that joins the run at an address.
func (n *notices) tellJoin(addr, prefix string) {
	how := ""
	if n.cred.Given {
		how = " (other hosts need the same secret)"
	}
	n.out.Note("%sto add one more peer: %s%s", prefix, n.opts.joinCommand(addr), how)
}

// joinCommand returns the command line that adds a peer to this run. It has the options that all peers share,
// and those for checkpoints and audit, which must continue after the workers here have left.
func (o *options) joinCommand(addr string) string {
	words := append([]string{"ringrun", "-join", addr}, o.elasticFlags()...)
	for _, s := range append(elastic.Alike(&o.worker), o.worker.Settings().Only("secure", "budgets", "checkpoint", "checkpoint-every", "checkpoint-keep")...) {
		if v := s.String(); v != s.Default && v != "" && v != "0" {
			words = append(words, "-"+s.Flag, proc.ShellWord(v))
		}
	}
	if o.audit != "" {
		words = append(words, "-audit", proc.ShellWord(o.audit))
	}
	for _, s := range append([]string{o.prog}, o.args...) {
		if rest, home := strings.CutPrefix(s, "~/"); home && o.inFile { // for the shell to expand
			words = append(words, "~/"+proc.ShellWord(rest))
		} else {
			words = append(words, proc.ShellWord(s))
		}
	}
	return strings.Join(words, " ")
}

// exited prints how a worker has exited.
func (n *notices) exited(i int, e agent.Event, how string) {
	switch w := n.workers[i]; {
	case w.Training.Skips: // see excuseSkips
	case w.State == life.Dropped && w.Newcomer && n.run.Over && e.Status != 0 && e.Signal == 0:
		n.out.Note("worker %d is not needed: the run ended before it could join", i)
	case w.State == life.Killed && e.Signal == 0 && w.Reason == life.Late:
		n.out.Note("worker %d was excluded from the group and came back too late: %s", i, w.Why)
	case w.State == life.Killed && e.Signal == 0:
		n.out.Note("worker %d failed after it was asked to leave: %s", i, w.Why)
	case w.State == life.Killed && e.End != nil && e.End.OOM:
		n.out.Note("worker %d was %s: %s", i, how, event.InUse(e.End.Memory, e.End.Limit))
	case w.State == life.Killed:
		n.out.Of(i, "was "+how, "were "+how)
	case w.State == life.Deserted && w.Why != "":
		n.out.Note("worker %d has ended with status 0, but has not finished: %s", i, w.Why)
	case w.State == life.Deserted && w.Joined:
		n.out.Note("worker %d has ended with status 0 in the middle of the run: %s", i, n.opts.unfinished())
	case w.State == life.Deserted:
		n.out.Note("worker %d has ended with status 0 before it joined the run: it must call %s", i, n.opts.entry())
	case w.State == life.Failed && w.Why == "":
		n.out.Of(i, "failed "+how, "failed "+how)
	case w.State == life.Failed && w.Why == n.reason:
		n.out.Of(i, "failed "+how+" for the same reason", "failed "+how+" for the same reason")
	case w.State == life.Failed:
		n.reason = w.Why
		if n.reasons.shown(w.Why) {
			n.out.Note("worker %d failed %s", i, how)
		} else {
			n.out.Note("worker %d failed %s: %s", i, how, w.Why)
		}
		if call := hosts.DoctorCall(n.opts.hosts); call != "" && strings.HasPrefix(w.Why, "membership: ") {
			n.once("doctor", "run %s to check the network between the hosts", call)
		}
	}
}

// whatIsKept describes what happens to the training state when all workers are stopped.
func (n *notices) whatIsKept() string {
	dir := n.opts.worker.Checkpoint.Dir
	switch {
	case !n.takesPart():
		return "stopping the workers; none of them has begun to train, so nothing is lost"
	case n.run.Fixed:
		return "stopping the ranks; only what the script itself saves is kept"
	case n.views.others():
		return "the workers here finish their step and leave; the other peers continue"
	case dir != "":
		return "the workers finish their step, write a last checkpoint into " + dir + ", and exit"
	}
	return "the workers finish their step and exit; without -checkpoint only what the program itself saves is kept"
}

// whatIsLost describes how many steps are in no checkpoint, judging by the workers' black boxes (flight
// recorder files) on this host.
func (n *notices) whatIsLost() string {
	run := n.cred.Run()
	lost := ownfiles.Get(func() uint64 { return runs.StepsOf(run) })
	if lost -= min(n.saved, lost); lost == 0 || n.run.Fixed || n.views.others() {
		return ""
	}
	since := ""
	if n.saved > 0 {
		since = " since the last checkpoint"
	}
	return fmt.Sprintf(": %s%s %s lost", console.Count(int(lost), "step"), since, console.Either(int(lost), "is", "are"))
}

// A lastNotice collects the data for the final "done:" line.
type lastNotice struct {
	began time.Time // when the first peers had joined; zero: this launcher came later
	from  uint64    // the step at which the run resumed from a checkpoint
	file  string    // that checkpoint
	steps uint64    // in all
	peers int
	took  time.Duration
	some  string // how many workers finished, if not all did
	sets  string // the named sets, and what they have missed

	privacy privacySpent
}

// privacySpent sums up the Spent events of all sets of this launcher.
type privacySpent struct {
	most          event.Event
	hasUnverified bool
}

func (p *privacySpent) add(r event.Event) {
	if r.Epsilon >= p.most.Epsilon {
		p.most = r
	}
	p.hasUnverified = p.hasUnverified || r.Unverified
}

// clause returns the end of the run's last line.
func (p *privacySpent) clause() string {
	switch {
	case p.most.For == "":
		return ""
	case p.hasUnverified && !p.most.Unverified:
		return "; " + p.most.For + " (not verified for every set) is spent"
	default:
		return "; " + p.most.For + " is spent"
	}
}

// restored records that a worker has found a checkpoint. The run resumes from the newest.
func (n *notices) restored(r event.Event) {
	if n.end.file == "" {
		n.timers.after(viewHold, n.tellRestored)
	}
	if n.end.file == "" || r.Steps > n.end.from {
		n.end.from, n.end.file = r.Steps, r.File
		if r.For != "" {
			n.end.file += "; " + r.For
		}
	}
	n.saved = max(n.saved, r.Steps)
}

func (n *notices) tellRestored() {
	if n.end.file != "" {
		n.once("restored", "the run goes on from step %d, with the checkpoint %s", n.end.from, n.end.file)
	}
}

// done records the final numbers of peers and steps; only the first call counts.
func (l *lastNotice) done(peers int, steps uint64) {
	if l.peers > 0 {
		return
	}
	l.peers, l.steps = peers, steps
	if !l.began.IsZero() {
		l.took = time.Since(l.began)
	}
}

// conclude prints the last line if err is nil or the run has named sets, and returns err.
func (n *notices) conclude(err error) error {
	n.tellRestored()
	switch {
	case n.end.sets != "" && err == nil && n.end.peers > 0:
		n.out.Note("done: %s; %s", n.end.sentence(n.out.Outcome()), n.end.sets+n.end.privacy.clause())
	case n.end.sets != "":
		n.out.Note("so far: %s", n.end.sets+n.end.privacy.clause())
	case err == nil && n.end.peers > 0 && n.out.ForPeople():
		n.out.Note("done: %s", n.end.sentence(n.out.Outcome()))
	case err == nil && n.end.some != "":
		n.out.Note("done: %s", n.end.some)
	}
	return err
}

// sentence returns, for example, "97.6 % of the test digits right, 4 peers, 630 steps in 12s".
func (l *lastNotice) sentence(said string) string {
	var parts []string
	if said != "" {
		parts = append(parts, said)
	}
	if l.some != "" {
		parts = append(parts, l.some)
	} else {
		parts = append(parts, console.Count(l.peers, "peer"))
	}
	steps := console.Count(int(l.steps), "step")
	switch {
	case l.took == 0 || l.from >= l.steps:
	case l.from > 0:
		steps += fmt.Sprintf(", the last %d in %v", l.steps-l.from, console.Round(l.took))
	default:
		steps += fmt.Sprintf(" in %v", console.Round(l.took))
	}
	return strings.Join(append(parts, steps), ", ")
}
