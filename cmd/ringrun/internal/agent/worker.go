package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
)

// A worker is one process of the user's training program, as its agent sees it. The agent starts it with
// three pipes: stdout, stderr, and descriptor 3 for reports (JSON events about the training). It forwards
// all three to the launcher line by line, and then the exit status.
type worker struct {
	index          int
	pid            int // of the process and of its group
	cmd            *exec.Cmd
	stdout, stderr *os.File
	report         *os.File
	log            *logWriter    // the log file; nil without -output
	grace          time.Duration // how long it has to exit after SIGTERM
	rankGrace      time.Duration // replaces grace once isRank is set
	isRank         atomic.Bool   // it has reported that it is a script for torchrun or Horovod
	isFirst        bool          // among the workers of this host
	isScript       bool          // it is a Python script
	exit           *exitRecorder
	code           *codeWatch
	asked          string // the last signal from the agent, with the reason; guarded by agent.liveMu

	isPatient bool // it writes checkpoints, and the user has not given -grace
	hasSteps  bool // and it has yet to write its last one; guarded by agent.liveMu

	// deferring is the ID of the process that defers signals, or 0.
	deferring atomic.Int64
}

// startWorker starts the process that s describes. The caller must then call run.
func startWorker(a *agent, s Start) (*worker, error) {
	if err := enoughFiles(s.Env); err != nil {
		return nil, err
	}
	launcherArgs := s.Args
	if err := a.settle(s); err != nil {
		return nil, err
	}
	if err := a.resolveScript(&s); err != nil {
		return nil, err
	}
	if err := s.expandPaths(); err != nil {
		return nil, err
	}
	if err := checkFolders(&a.folders, s, a.dir); err != nil {
		return nil, err
	}
	a.placeCheckpoints(&s)
	code, err := a.keepCode(&s)
	if err != nil {
		return nil, err
	}

	w := &worker{
		index: s.Worker, grace: s.Grace, rankGrace: s.RankGrace, isFirst: s.Place == 0, isScript: s.Script != nil,
		exit: newExitRecorder(&a.ooms, s.Worker, s.Env), code: code,
		isPatient: value(s.Env, "RINGRUN_PATIENT") != "" && value(s.Env, checkpointVariable) != "",
	}
	w.cmd = exec.Command(s.Path, s.Args...)
	w.cmd.Dir = a.startIn(s.Dir)
	w.cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		return strings.HasPrefix(name, "RINGRUN_") || slices.Contains(a.ownVariables, name)
	})
	w.cmd.Env = append(append(w.cmd.Env, proc.Threads(s.Place, s.Beside)...), s.Env...)
	w.cmd.Env = append(w.cmd.Env, "RINGRUN_REPORT=3", "PWD="+w.cmd.Dir, "RINGRUN_BLACKBOX="+w.exit.dir)
	w.cmd.Env = append(w.cmd.Env, a.pythonEnv(s, w.cmd.Env)...)
	if membership.GuestOf(value(s.Env, "RINGRUN_ID")) == "" && value(s.Env, "RINGRUN_LEDGER") == "" {
		w.cmd.Env = append(w.cmd.Env, "RINGRUN_LEDGER="+ledgerOf(s))
	}
	if s.Ahead {
		w.cmd.Env = append(w.cmd.Env, a.startAhead(s))
	} else {
		w.cmd.Env = append(w.cmd.Env, a.networkEnv(s)...)
	}
	w.cmd.SysProcAttr = proc.WorkerAttr()
	if s.Output != "" {
		log, name, err := runs.OpenLog(a.outputDir(s), s.Run, s.Worker)
		if err != nil {
			return nil, err
		}
		w.log = &logWriter{
			to: ownfiles.NewWriter(log, name), name: name, worker: s.Worker,
			notify: func(text string) { a.send(Event{Kind: EvNote, Text: text}) },
		}
		w.cmd.Env = append(w.cmd.Env, "RINGRUN_OUTPUT="+name)
	}

	if err := a.watchResults(s, w.cmd.Dir); err != nil {
		return nil, err
	}
	inputs, err := a.inputsVariable(s, launcherArgs, w.cmd.Dir)
	if err != nil {
		return nil, err
	}
	w.cmd.Env = append(w.cmd.Env, a.results.variable(), inputs)
	if err := scratch.Redirect(context.Background(), w.cmd); err != nil {
		return nil, err
	}
	theirs, err := w.openPipes()
	if err != nil {
		return nil, err
	}
	defer func() {
		for _, f := range theirs {
			f.Close()
		}
	}()
	if err := a.guard.Start(w.cmd, proc.IgnoredAtStart(w.cmd.Path)...); err != nil {
		for _, f := range w.pipes() {
			f.Close()
		}
		return nil, whyNoStart(err)
	}
	w.pid = w.cmd.Process.Pid
	w.exit.started(w.pid)
	a.add(w)
	return w, nil
}

// networkEnv returns the variables that tell a worker where to listen, and where to find the join addresses.
func (a *agent) networkEnv(s Start) []string {
	if s.Follows && hosts.IsForeign(s.Bind) {
		if host, _, _ := net.SplitHostPort(s.Advertise); host == s.Bind || s.Advertise == s.Bind {
			s.Advertise = ""
		}
		s.Bind = ""
	}
	if s.Bind == "" {
		s.Bind = hosts.BindAddress(s.Reached, s.Toward)
	}
	if s.Yields && s.Port != 0 && !isFree(s.Bind, s.Port) {
		s.Port = 0
	}

	env := []string{"RINGRUN_BIND=" + net.JoinHostPort(s.Bind, strconv.Itoa(s.Port))}
	if s.Advertise != "" {
		env = append(env, "RINGRUN_ADVERTISE="+s.Advertise)
	}
	if s.JoinAddrs != nil {
		a.joinFile.write(s.Run, s.JoinAddrs)
	}
	if s.JoinAddrs != nil && a.joinFile.name != "" {
		env = append(env, "RINGRUN_JOIN_FILE="+a.joinFile.name)
	}
	return env
}

// expandPaths replaces ~ by the home folder on this host.
func (s *Start) expandPaths() (err error) {
	s.Args = slices.Clone(s.Args) // the keeper has them too
	for i := 0; s.Expand && i < len(s.Args); i++ {
		if s.Args[i], err = input.Path(s.Args[i]); err != nil {
			return err
		}
	}
	s.Output, err = input.Path(s.Output)
	return err
}

// openPipes creates the pipes for the worker's stdout, stderr and reports, and returns the worker's ends.
func (w *worker) openPipes() (theirs []*os.File, err error) {
	for _, ours := range []**os.File{&w.stdout, &w.stderr, &w.report} {
		r, end, err := os.Pipe()
		if err != nil {
			for _, f := range append(theirs, w.pipes()...) {
				f.Close() // nil: nothing to do
			}
			return nil, fmt.Errorf("pipe for a worker: %w", err)
		}
		*ours, theirs = r, append(theirs, end)
	}
	w.cmd.Stdout, w.cmd.Stderr, w.cmd.ExtraFiles = theirs[0], theirs[1], theirs[2:]
	return theirs, nil
}

func (w *worker) pipes() []*os.File { return []*os.File{w.stdout, w.stderr, w.report} }

// run forwards the worker's output and reports until it exits, kills its process group, and sends EvExited.
func (w *worker) run(a *agent, observe func(Event)) {
	var readers sync.WaitGroup
	readers.Go(func() {
		console.EachDrawn(w.stdout, func(line []byte) { w.write(a, line, false) }, func(line []byte) { w.draw(a, line, false) })
	})
	readers.Go(func() {
		console.EachDrawn(w.stderr, func(line []byte) { w.write(a, line, true) }, func(line []byte) { w.draw(a, line, true) })
	})
	starting, stopWatching := context.WithCancel(context.Background())
	if w.isFirst { // the others run the same program
		readers.Go(func() { w.watchTorch(starting, a) })
	}
	silent := make(chan struct{})
	readers.Go(func() {
		defer close(silent)
		console.EachLine(w.report, func(line []byte) {
			line, isReport := w.code.filter(line)
			if !isReport {
				return
			}
			if w.log != nil {
				w.log.learnAddr(line)
			}
			e := Event{Kind: EvReport, Worker: w.index, Line: line}
			report := parseReport(e)
			stopWatching()
			w.code.follow(report, w.pid, &readers)
			w.followDeferral(report)
			a.followCheckpoint(w, report)
			a.results.follow(report)
			if report.Kind == event.Fixed || report.Kind == event.Resizable {
				w.isRank.Store(true)
			}
			if report.Training > 0 {
				w.exit.rename(report.ID)
			}
			observe(e)
		})
	})
	ctx, stopPushing := context.WithCancel(context.Background())
	if w.log != nil {
		readers.Go(func() { w.log.pushLoss(ctx, credentialOf(w.cmd.Env)) })
	}
	asked := ""
	err := proc.Reap(w.cmd, func(by syscall.Signal) {
		if by == syscall.SIGTERM || (by == syscall.SIGINT && a.asked(w) == "") {
			w.terminate() // in case only a wrapper script has got the signal
		}
		if by == syscall.SIGTERM || by == syscall.SIGINT {
			w.awaitPeer(silent)
		}
		w.exit.exited()
		asked = a.asked(w)
		_ = syscall.Kill(-w.pid, syscall.SIGKILL) // kill the children that it leaves behind
		a.remove(w)
	})
	for _, f := range w.pipes() { // a process that left the group may hold them open
		_ = f.SetReadDeadline(time.Now().Add(proc.KillWait))
	}
	stopPushing()
	stopWatching()
	readers.Wait()
	for _, f := range w.pipes() {
		f.Close()
	}
	if w.log != nil {
		w.log.close()
	}
	e := w.exited(err)
	e.End = w.exit.finish(e, w.cmd.ProcessState, asked)
	_ = a.folders.Try(w.cmd.Dir, func() error { // the exit is reported even if the folder hangs
		a.reportResults()
		return nil
	})
	observe(e)
}

// awaitPeer waits, up to the grace period, for the report pipe to close. A signal may have killed only a
// wrapper script, while the training program that it started is still leaving the run.
func (w *worker) awaitPeer(silent <-chan struct{}) {
	select {
	case <-silent:
	case <-time.After(w.gracePeriod()):
	}
}

// gracePeriod returns how long the worker has to exit after SIGTERM.
func (w *worker) gracePeriod() time.Duration {
	if w.isRank.Load() {
		return w.rankGrace
	}
	return w.grace
}

// write forwards one line of output to the launcher and the log file.
func (w *worker) write(a *agent, line []byte, stderr bool) {
	if stderr {
		w.exit.recordStderr(line)
	}
	a.hub.throttle()
	a.send(Event{Kind: EvOutput, Worker: w.index, Stderr: stderr, Line: line})
	if w.log != nil {
		w.log.write(line)
	}
}

// draw forwards the current text of a progress bar.
func (w *worker) draw(a *agent, line []byte, stderr bool) {
	a.hub.throttle()
	a.send(Event{Kind: EvOutput, Worker: w.index, Stderr: stderr, Line: line, Live: true})
	if w.log != nil {
		w.log.draw(line)
	}
}

func (w *worker) exited(err error) Event {
	e := Event{Kind: EvExited, Worker: w.index}
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		e.Status, e.Text = 1, err.Error()
		return e
	}
	if ws, ok := w.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && ws.Signaled() {
		e.Signal = ws.Signal()
		return e
	}
	e.Status = w.cmd.ProcessState.ExitCode()
	return e
}

// isFree reports whether a port can be bound for both TCP and UDP.
func isFree(host string, port int) bool {
	at := net.JoinHostPort(host, strconv.Itoa(port))
	l, err := net.Listen("tcp", at)
	if err != nil {
		return false
	}
	defer l.Close()
	u, err := net.ListenPacket("udp", at)
	if err != nil {
		return false
	}
	u.Close()
	return true
}

// whyNoStart adds the likely cause and a remedy to the error of starting a program.
func whyNoStart(err error) error {
	said := err.Error()
	switch {
	case strings.Contains(said, syscall.ENOEXEC.Error()):
		return fmt.Errorf("%w: not a %s/%s executable: build it for this host with GOOS=%[2]s GOARCH=%[3]s go build",
			err, runtime.GOOS, runtime.GOARCH)
	case errors.Is(err, fs.ErrPermission), strings.Contains(said, syscall.EACCES.Error()):
		return fmt.Errorf("%w: this user may not execute the file, or its file system is mounted noexec: chmod +x, or move it", err)
	case strings.Contains(said, syscall.ENOENT.Error()):
		return fmt.Errorf("%w: the file is missing, or the interpreter or linker that it names is not on this host: build with CGO_ENABLED=0", err)
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.EAGAIN):
		return fmt.Errorf("%w: this user's limit on open files or processes is reached: raise ulimit -n or ulimit -u", err)
	}
	return err
}

// enoughFiles returns an error if the limit on open files is too low for the number of peers in env, so
// that the worker fails at its start and not in the middle of the run.
func enoughFiles(env []string) error {
	peers, _ := strconv.Atoi(cmp.Or(value(env, "RINGRUN_EXPECT"), "1"))
	limit, need := doctor.FileLimit(), doctor.FilesFor(peers)
	if limit == 0 || limit >= need {
		return nil
	}
	return fmt.Errorf("a process may open only %d files and sockets here, and each of %d peers needs about %d: raise the hard limit (ulimit -Hn, "+
		"limits.conf, LimitNOFILE=)", limit, peers, need)
}
