package agent

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership"
)

// What an agent does while no launcher leads it. That is the same whether the launcher has detached, has lost its
// network, or has gone with the first node of a Slurm job.

// unattended is the state of the agent's loop for that.
type unattended struct {
	searching bool
	searches  chan search // has room for the result of the one search
	checkedAt time.Time   // when it last looked at the first node of a Slurm job
	stoppedAt time.Time   // when a launcher stopped the job

	recorded []string // the addresses for which it has written records
	listed   []runs.Worker
	listFile string
}

// keep calls f with the keeper.
func (a *agent) keep(f func(k *keeper)) {
	a.keeperMu.Lock()
	defer a.keeperMu.Unlock()
	if a.keeper != nil {
		f(a.keeper)
	}
}

// tend is called at each beat. It reports whether the agent is to exit.
func (a *agent) tend(now time.Time) (exits bool, err error) {
	launchers := a.hub.attendance()
	if a.lease > 0 && !a.charter.Detached && launchers.unheard >= a.lease && !a.batch.checkFirstNode() {
		err := fmt.Errorf("no message from the launcher for %v: stopping its workers on this host", a.lease)
		a.abandon(err.Error())
		return true, err
	}
	if launchers.isLed {
		a.recorded = nil // that launcher replaces the records by its own
		a.list(a.runningWorkers(func(s Start) bool { return s.Remote }))
		return false, nil
	}

	a.wasUnattended.Store(true)
	if launchers.unheard >= DefaultLease && now.Sub(a.checkedAt) >= DefaultLease {
		a.checkedAt = now
		a.batch.checkFirstNode()
	}
	a.publish()

	var absent, hung []int
	var hopeless string
	var isDone bool
	a.keep(func(k *keeper) {
		absent = k.absent(now)
		hung = k.hung(now)
		hopeless = k.hopeless(now)
		isDone = k.isDone()
		if k.needsSearch(now) && !a.searching {
			a.searching = true
			cred, addrs := a.cred, k.peers()
			go func() { a.searches <- searchRun(a.system.Peers(cred), addrs) }()
		}
	})

	switch {
	case isDone:
		return a.mayExit(launchers), nil
	case !a.stoppedAt.IsZero():
		if a.isStopOverdue(a.stoppedAt, now) {
			a.signal(syscall.SIGKILL, nil, "by ringrun")
		}
	case hopeless != "" && a.batch.hasLostFirstNode():
		// The agent must stay to end the Slurm job.
		a.batch.progress.giveUp()
		a.stoppedAt = now
		a.signal(syscall.SIGTERM, nil, "because "+hopeless)
	case hopeless != "":
		a.abandon(hopeless)
		a.drain("because " + hopeless)
		return true, nil
	case len(absent) > 0:
		a.signal(syscall.SIGKILL, absent, "after -start-timeout")
	case len(hung) > 0:
		a.signal(syscall.SIGKILL, hung, "because it neither trained nor exited")
	}
	return false, nil
}

// mayExit reports whether an agent that has nothing left to do need not wait for a launcher either.
func (a *agent) mayExit(launchers attendance) bool {
	giveUp := a.charter.Rules.GiveUp
	switch {
	case a.batch.hasLostFirstNode():
		return false
	case launchers.sessions == 0 && (launchers.isOnDisk || a.charter.Detached):
		return true
	case a.lease > 0 && !a.charter.Detached, a.post == nil: // a launcher would take the exit for a loss
		return false
	case launchers.isOnDisk:
		return launchers.unheard >= DefaultLease
	}
	return giveUp > 0 && launchers.unheard >= giveUp
}

// abandon records that the agent is about to end its workers, so that no launcher takes their exit for a success.
// It reports whether there are any.
func (a *agent) abandon(why string) (hasWorkers bool) {
	a.stopListening()
	a.keep(func(k *keeper) { hasWorkers = len(k.running()) > 0 })
	if hasWorkers {
		a.send(Event{Kind: EvAbandoned, Text: why})
	}
	return hasWorkers
}

// mostSearched is how many peers one search asks, and how many addresses a replacement gets.
const mostSearched = 16

// searchRun asks some peers for their view.
func searchRun(client *runs.Client, addrs []string) (result search) {
	defer client.HTTP.CloseIdleConnections()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	asked := runs.SampleAddrs(addrs, mostSearched)
	result.silent = len(addrs) - len(asked)
	var mu sync.Mutex // guards result
	var asking sync.WaitGroup
	for _, addr := range asked {
		asking.Go(func() {
			status, err := client.Status(ctx, addr)
			mu.Lock()
			defer mu.Unlock()

			switch {
			case errors.Is(err, syscall.ECONNREFUSED):
				result.refused++
			case err != nil, status.Epoch == 0:
				result.silent++
			case result.addrs == nil:
				result.view = status.Epoch
				for _, p := range status.Peers {
					result.addrs = append(result.addrs, p.Addr)
				}
				cancel()
			}
		})
	}
	asking.Wait()
	return result
}

// replace starts the replacements that are due after a search.
func (a *agent) replace(result search) {
	a.searching = false
	if a.hub.attendance().isLed {
		return
	}

	var dead []tenant
	var addrs []string
	a.keep(func(k *keeper) {
		dead = k.searched(result, time.Now())
		addrs = runs.SampleAddrs(k.peers(), mostSearched)
	})
	for _, t := range dead {
		id := runs.ShortName(value(t.start.Env, "RINGRUN_ID")) + "-" + runs.RandomHex(4)
		id = membership.CredentialOf(a.cred.Secret).ID(id)
		a.start(t.replacement(id, addrs), true)
	}
	a.publish()
}

// replacement describes the next worker of a slot. It keeps the number, since agents cannot agree on new ones.
func (t tenant) replacement(id string, addrs []string) Start {
	s := t.start
	restarts, err := strconv.Atoi(value(s.Env, "TORCHELASTIC_RESTART_COUNT"))
	s.Env = slices.Concat(s.NextEnv, []string{"RINGRUN_ID=" + id, "RINGRUN_JOIN=" + strings.Join(addrs, ",")})
	if err == nil && s.Script != nil {
		s.Env = append(s.Env, fmt.Sprint("TORCHELASTIC_RESTART_COUNT=", restarts+1))
	}

	s.Ahead = false
	s.Follows = true
	s.Yields = true
	s.JoinAddrs = addrs
	s.Reached, s.Toward = nil, hosts.Of(addrs)

	// The address stays, unless its port is that of a router.
	_, port, _ := net.SplitHostPort(t.Addr)
	_, outside, _ := net.SplitHostPort(s.Advertise)
	if number, err := strconv.Atoi(port); err == nil && outside == "" {
		s.Port = number
	}
	return s
}

// publish writes the files through which ringrun status and stop find the run on this host, as a launcher does.
// Errors are ignored: with the secret, these commands can do without.
func (a *agent) publish() {
	workers := a.runningWorkers(func(Start) bool { return true })
	for _, w := range workers {
		if w.Addr != "" && !slices.Contains(a.recorded, w.Addr) {
			a.recorded = append(a.recorded, w.Addr)
			_ = a.records.Keep(w.Addr, a.cred.Secret)
		}
	}
	a.list(workers)
}

// runningWorkers describes the running workers whose starts match.
func (a *agent) runningWorkers(matches func(Start) bool) (workers []runs.Worker) {
	a.keep(func(k *keeper) {
		for _, s := range k.running() {
			if matches(s.start) {
				workers = append(workers, runs.Worker{Worker: s.start.Worker, ID: s.start.id(), Addr: s.Addr, Began: s.began, Process: s.process})
			}
		}
	})
	return workers
}

// list writes the agent's runs.WorkerList. A launcher writes one only on its own host, so the other hosts need it even while
// they are led.
func (a *agent) list(workers []runs.Worker) {
	if slices.Equal(workers, a.listed) {
		return
	}
	a.listed = workers
	if a.listFile == "" {
		a.listFile = a.records.ListFile(a.run)
	}
	if a.listFile != "" {
		host, _ := os.Hostname()
		_ = runs.WorkerList{Secret: a.cred.Secret, Host: host, Boot: blackbox.Boot(), Workers: workers}.Write(a.listFile)
	}
}

// unpublish removes these files after the last worker, since they hold the secret.
func (a *agent) unpublish() {
	if a.listFile != "" {
		ownfiles.Remove(a.listFile)
		a.records.Sweep()
	}
}

// credentialOf returns the credential that a worker gets.
func credentialOf(env []string) runs.Credential {
	secret, _ := hex.DecodeString(value(env, "RINGRUN_SECRET")) // the launcher has encoded it
	return runs.Credential{Secret: secret}
}
