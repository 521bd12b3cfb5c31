package launcher

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// With -detach the launcher exits once the workers have formed a group. Their agents then tend them.

// detachWait is how long -detach waits for the workers to form one view, once all listen; then the job fails.
const detachWait = 30 * time.Second

// checkOutliveLogins returns an error if a host would kill its workers at the end of the login that starts them. That
// is the user's own login on this host, and the launcher's ssh connection on another.
func checkOutliveLogins(conns []*agent.Conn) error {
	for _, c := range conns {
		switch {
		case !c.KillsAtLogout || c.Host.Via == hosts.ViaSlurm:
		case c.Host.Local:
			return fmt.Errorf("-detach: this host would kill its workers when you log out: leave out -detach and stay logged in, or %s", doctor.LogoutRemedy)
		default:
			return fmt.Errorf("-detach: host %s would kill its workers as soon as the launcher logs out there: leave out -detach, or on that host %s",
				c.Host.Name, doctor.LogoutRemedy)
		}
	}
	return nil
}

// tryDetach detaches when all workers that were started are in one view. The deadline begins only when all
// listen, because a program may load data for long before that.
func (j *job) tryDetach() {
	apart := func(w *worker) bool {
		isLost := j.isLeftOut(w) && j.views.trained > 0
		return w.State == life.Waiting || (w.State == life.Running && !j.views.has(w.id) && !isLost)
	}
	switch {
	case !j.run.Founded:
	case !slices.ContainsFunc(j.workers, apart):
		j.detach()
	case j.shutdown.stage == going && !slices.ContainsFunc(j.workers, (*worker).silent):
		j.shutdown.stage = gathering
		j.shutdown.deadline.Reset(detachWait + j.maxStartupDelay())
	}
}

// detach leaves the agents and workers running without this launcher.
func (j *job) detach() {
	needsLauncher := !j.attached && (j.opts.audit != "" || j.opts.hostsFrom != "")
	if i := slices.IndexFunc(j.hosts, func(h *hostSlots) bool { return h.noJournal != "" }); needsLauncher && i >= 0 {
		j.shutdown.fail("-detach with -audit or -hosts-from needs a writable ~/.local/state on host %s: %s", j.hosts[i].Name, j.hosts[i].noJournal)
		return
	}
	if needsLauncher {
		if err := j.charter.Save(); err != nil {
			j.shutdown.fail("-detach with -audit or -hosts-from needs a writable ~/.local/state on this host: %v", err)
			return
		}
	}

	j.removeRecords() // their locks would end with this process
	for _, w := range j.workers {
		if w.State == life.Running && w.Addr != "" {
			if err := j.recs.Keep(w.Addr, j.cred.Secret); err != nil {
				j.out.Note("the secret of this run cannot be recorded here, so ringrun status, logs and stop will need it from -secret-file: %v", err)
			}
		}
	}
	j.writeList(proc.Process{})
	j.detached = true
	j.publishCharter()
	j.sendAll(agent.Request{Detach: true})
	j.out.Note("%s %s running without this launcher; see ringrun status %s, and the commands attach, logs, top and stop",
		console.Count(j.remaining(), "worker"), console.Either(j.remaining(), "keeps", "keep"), j.workers[j.notices.contact].Addr)

	var leaving sync.WaitGroup
	for _, c := range j.conns {
		leaving.Go(c.Leave)
	}
	leaving.Wait()

	if needsLauncher {
		if err := startInBackground(j.charter); err != nil {
			j.out.Note("-audit and -hosts-from wait for ringrun attach, because no launcher starts in the background: %v", err)
		}
	}
}

// startInBackground starts a launcher that attaches to a detached job. It does what agents cannot: it runs the script of
// -hosts-from, logs in to new hosts, and writes the audit on this host. The job does not depend on it.
func startInBackground(charter jobs.Charter) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	dir, err := charter.Folder()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(filepath.Join(dir, "launcher.log"), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	cmd := exec.Command(self, "_attach", charter.ID)
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	return cmd.Process.Release()
}
