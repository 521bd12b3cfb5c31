package remote

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/slurm"
)

// Logins are the ssh connections of one ringrun command. Firewalls and jump hosts limit logins, and a user may have to
// type for each, so all commands on a host share one connection: see master.go.
//
// A connection lasts while somebody holds a Login for it. One for which the user has typed lasts until Close, since the
// user is asked only at the first login to a host.
type Logins struct {
	out   *console.Printer
	asks  bool          // see NewLogins
	slots chan struct{} // has an element for each login that is under way
	turn  chan struct{} // has an element while a host has the turn; see turn.go

	slowHosts   sync.Map // its keys are the names for which noteWait was called
	quietRoutes sync.Map // its keys are the routes whose last login had no question
	refusals    sync.Map // a refusal for each proxy that has had one

	mu      sync.Mutex // guards the fields below, and master.holders
	byName  map[string]*destination
	masters map[*master]bool // those that may have processes

	// Nothing is written to this pipe. The masters end when no process has its writing end.
	lifeReader, lifeWriter *os.File
}

// A destination is what Logins keeps about a host.
type destination struct {
	busy chan struct{} // has an element during Open, and guards the fields below

	master      *master // the newest; nil before the first
	isSettled   bool    // the user is not asked: a login has succeeded, or has had its questions
	cannotShare bool    // a login has succeeded without making a master
	lastShown   string  // see showWaiting
}

// A Login runs commands on one host.
type Login struct {
	host   hosts.Host
	logins *Logins
	guard  *proc.Guard

	config         map[string]string // see sshConfig
	hasUsersMaster bool              // the user has a connection of their own, which ssh finds by itself
	master         *master           // nil if ringrun has none
	hasAnswered    bool              // a command has succeeded
	isSharedOnly   bool              // the present Command must not log in by itself; see Try
	resumeKeeper   func()            // nil before StartLasting
	closed         sync.Once
}

// NewLogins returns Logins that the caller must Close. With asks set, ssh may ask the user for a password, a passphrase
// or a second factor.
func NewLogins(out *console.Printer, asks bool) *Logins {
	return &Logins{
		out: out, asks: asks, slots: make(chan struct{}, mostLogins), turn: make(chan struct{}, 1),
		byName: map[string]*destination{}, masters: map[*master]bool{},
	}
}

// Close ends all connections.
func (ls *Logins) Close() {
	ls.mu.Lock()
	defer ls.mu.Unlock()

	for m := range ls.masters {
		m.kill()
	}
	clear(ls.masters)
	ls.lifeReader.Close() // harmless if there is none
	ls.lifeWriter.Close()
}

// Open logs in to another host, unless there is a connection to it already. The caller must Close the result. Where ssh
// cannot share a connection, Open succeeds without a login, and each command has its own.
func (ls *Logins) Open(ctx context.Context, h hosts.Host, guard *proc.Guard) (*Login, error) {
	l := &Login{host: h, logins: ls, guard: guard}
	if h.Via == hosts.ViaSlurm {
		return l, nil
	}

	d := ls.destination(h.Name)
	select {
	case d.busy <- struct{}{}:
		defer func() { <-d.busy }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	if ls.hold(d.master) {
		l.master = d.master
		l.config = d.master.config
		return l, nil
	}

	l.config = sshConfig(ctx, h.Name)
	l.hasUsersMaster = hasUsersMaster(ctx, h.Name, l.config)
	if !l.hasUsersMaster && canBeMaster(l.config) && !d.cannotShare {
		var err error
		if l.master, err = l.connect(ctx, d); err != nil {
			return nil, err
		}
		d.master = l.master
	}
	d.isSettled = true
	return l, nil
}

func (ls *Logins) destination(name string) *destination {
	ls.mu.Lock()
	defer ls.mu.Unlock()

	if ls.byName[name] == nil {
		ls.byName[name] = &destination{busy: make(chan struct{}, 1)}
	}
	return ls.byName[name]
}

// hold counts a further Login of a master. It reports false if there is no such master any more.
func (ls *Logins) hold(m *master) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()

	if !m.isAlive() {
		return false
	}
	m.holders++
	return true
}

// slowLogin is when the user is told that a host has not answered yet. By then ssh has reported a dead one.
const slowLogin = (connectSeconds + 1) * time.Second

func (l *Login) noteSlow() { l.noteWait(hosts.LoginWait) }

// noteWait prints how long a slow login may take, once for each host.
func (l *Login) noteWait(wait time.Duration) {
	h, out := l.host, l.logins.out
	if _, isKnown := l.logins.slowHosts.LoadOrStore(h.Name, nil); isKnown {
		return
	}
	if h.Via == hosts.ViaSlurm {
		out.Note("host %s: srun has not started a task there within %v: the node may be booting or running its prolog; still waiting", h.Name, slowLogin)
		return
	}
	out.Note("host %s: the login takes more than %v; waiting up to %v for each login (ssh -v %[1]s true shows what is slow)", h.Name, slowLogin, wait)
}

// Close gives up the connection. It may be called again, and on nil.
func (l *Login) Close() {
	if l == nil || l.master == nil {
		return
	}
	l.closed.Do(func() {
		l.logins.release(l.master)
		if l.resumeKeeper != nil {
			l.resumeKeeper()
		}
	})
}

func (ls *Logins) release(m *master) {
	ls.mu.Lock()
	defer ls.mu.Unlock()

	m.holders--
	switch {
	case m.holders > 0, !ls.masters[m], m.wasTypedFor && m.isAlive():
	case hasProxy(m.config):
		// The ssh to a jump host may be the user's ControlMaster, and carry the connections to other hosts.
		m.disconnect()
	default:
		m.kill()
		delete(ls.masters, m)
	}
}

// suspect ends a connection that seems to be dead, so that further commands log in by themselves. That is of no use if
// the host wants a password.
func (l *Login) suspect() {
	if l.master != nil && !l.master.wasTypedFor {
		l.master.disconnect()
	}
}

// Command returns a command that runs a script on the host. It never prompts. Run it inside Try.
func (l *Login) Command(ctx context.Context, script string) *exec.Cmd {
	if l.host.Via == hosts.ViaSlurm {
		return slurm.Srun(ctx, l.host.Name, script, os.Environ())
	}

	args := sshOptions(l.config)
	switch {
	case l.isSharedOnly:
		args = l.master.clientOptions(noOwnLogin)
	case l.master.isAlive():
		args = l.master.clientOptions()
	}
	return exec.CommandContext(ctx, "ssh", append(args, l.host.Name, forAnyShell(script))...)
}

// StartLasting starts a Command that must outlast the SIGTERM and SIGHUP that a shutdown sends to all processes. The
// command must have its own process group, which the caller releases from the guard. It counts as running until Close.
func (l *Login) StartLasting(cmd *exec.Cmd) error {
	if l.master != nil && l.resumeKeeper == nil {
		l.resumeKeeper = l.master.keeper.pause()
	}

	// As the client of a master, ssh handles these signals even if they were ignored at its start. They must be blocked,
	// which the guard cannot arrange. Such a client needs no guard, since it ends with the master.
	if l.master.isAlive() && canBlockSignals {
		return startBlocking(cmd, syscall.SIGTERM, syscall.SIGHUP)
	}
	return l.guard.Start(cmd, syscall.SIGTERM, syscall.SIGHUP)
}

// Lifelines returns the files that another process must inherit to keep the connection open after this one has died.
func (l *Login) Lifelines() []*os.File {
	if l.master == nil {
		return nil
	}
	return []*os.File{l.logins.lifeWriter}
}

// exitTime is how long after its commands a master may end.
const exitTime = 100 * time.Millisecond

// WhyEnded returns why the shared connection has ended, or "" if it has not. Its commands print nothing about that.
func (l *Login) WhyEnded() string {
	if l == nil || l.master == nil {
		return ""
	}
	select {
	case <-l.master.ended:
		return l.master.lastWords()
	case <-time.After(exitTime):
		return ""
	}
}

// stderrOf returns the stderr of a Command that has ended with err, or else why its connection has ended.
func (l *Login) stderrOf(err error, stderr []byte) []byte {
	if err != nil && len(stderr) == 0 {
		return []byte(l.WhyEnded())
	}
	return stderr
}

// NoiseFilter returns a function for the lines from the stderr of the present Command, in their order. That reports whether
// a line says nothing that the user needs to know. l may be nil.
func (l *Login) NoiseFilter() func(line string) bool {
	isSharedOnly := l != nil && l.isSharedOnly
	isRepeated := false
	return func(line string) bool {
		isRepeated = isRepeated || (isSharedOnly && noSession.MatchString(line))
		return isRepeated || slurm.IsNoise(line) || strings.HasPrefix(line, "mux_client_") // ssh goes on with a login of its own
	}
}
