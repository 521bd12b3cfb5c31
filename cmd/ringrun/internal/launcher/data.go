package launcher

import (
	"cmp"
	"slices"
	"strings"
	"syscall"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
)

// The files that a program reads on other hosts, and the hosts that turn out to lack them.

// dataOf describes the data of a program.
func (o *options) dataOf(prog remote.Program) *remote.Data {
	data := remote.NewData(prog, o.args, o.workingDir(), o.ownFiles())
	data.Own = o.ownData
	isRemote := func(h hosts.Host) bool { return !h.Local }
	first := slices.IndexFunc(o.hosts, isRemote)
	data.HasSeveralHosts = len(o.hosts) == 0 || o.hostsFrom != "" || (first >= 0 && slices.ContainsFunc(o.hosts[first+1:], isRemote))
	if o.worker.Secure > 0 {
		data.Withheld = "with -secure each site keeps its data"
		data.IsSecret = true
	}
	return data
}

// shareDifference makes the workers of all hosts refuse to train if those of one must. Otherwise the others would go on alone.
func shareDifference(conns []*agent.Conn) {
	difference := ""
	for _, c := range conns {
		difference = cmp.Or(difference, c.Data.Difference)
	}
	for _, c := range conns {
		c.Data.Difference = difference
	}
}

// checkFiles prints advice if a worker may have failed because its host lacks a file. If all initial workers of that host
// have failed so before the first step, replacements would fail too, and the job is stopped at once.
func (j *job) checkFiles(w *worker) {
	if !w.mayLackFile() {
		return
	}

	host := w.slot.host
	mayTrain := func(other *worker) bool {
		return other.slot.host == host && !other.Newcomer && !other.mayLackFile()
	}

	// A run that has trained for long is worth finishing. But the report of the first step may overtake the exit of a peer
	// for which the others have waited.
	isAtStart := j.views.firstTrained == 0 || (w.Joined && w.LastView < j.views.firstTrained)
	hasFixedHosts := !j.attached && len(j.opts.join) == 0 && j.opts.hostsFrom == ""
	mayStop := isAtStart && j.run.Training == 0 && hasFixedHosts && !w.Newcomer && !j.stopping() && !j.run.Over

	switch {
	case !mayStop:
		j.notices.once("files on "+host.Name, "%s", w.conn.Data.Advice)
	case !slices.ContainsFunc(j.workers, mayTrain):
		j.shutdown.fail("the run stops, because all workers on host %s have failed before the first step%s", host.Name, w.lastError())
		j.out.Note("%s", w.conn.Data.Advice)
		j.shutdown.kill() // a program that is drained might save its untrained weights
	}
}

// mayLackFile reports whether a worker has failed on a host with other files than the launcher's, either in the program's
// own preparations or with an error about a missing file.
func (w *worker) mayLackFile() bool {
	if w.State != life.Failed || w.conn == nil || w.conn.Data.Advice == "" {
		return false
	}
	return (!w.Joined && w.Why == "") || strings.Contains(strings.ToLower(w.lastError()), syscall.ENOENT.Error())
}
