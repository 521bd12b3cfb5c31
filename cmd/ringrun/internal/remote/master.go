package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// A master is an ssh that has logged in to a host and runs no command. As a ControlMaster, it carries the commands of
// other ssh processes, which reach it through a socket in its private folder.
type master struct {
	config map[string]string
	dir    string
	cmd    *exec.Cmd
	ended  chan struct{} // closed when ssh has exited, after err is set
	err    error

	began           time.Time
	questions       net.Listener // see askpass.go; closed when the login is over
	reportsGreeting bool         // see proxyOptions
	keeper          *keeper      // nil until it has logged in

	wasTypedFor bool // the user has answered a question of this login
	printed     int  // how many bytes of its output the user has seen, or need not see
	holders     int  // its Logins that are not closed
}

// masterScript runs ssh beside a shell that cleans up when descriptor 3 ends. The guard would be too early for the
// mourner of an agent, which needs the connection after the launcher's death. Both processes outlast a shutdown's signals.
const masterScript = `trap '' TERM HUP
{ read -r line <&3; command -p rm -rf "$1"; kill -9 0; } &
shift
exec ssh "$@" 3<&-`

// loggedIn is what a master prints once it has logged in, and has tried to create its socket.
const loggedIn = "ringrun-logged-in"

// errNoMaster reports that there is no master, although plain logins may work.
var errNoMaster = errors.New("ssh does not share its connection")

// connect logs in, and returns a master with one holder. It returns nil and no error if plain logins must do.
func (l *Login) connect(ctx context.Context, d *destination) (_ *master, err error) {
	talk := &dialog{login: l, destination: d, isAllowed: l.logins.asks && !d.isSettled}
	defer func() {
		talk.end(ctx, err)
		d.isSettled = d.isSettled || talk.hasAsked
	}()

	for failures := 0; ; {
		m, err := l.logIn(ctx, talk)
		var failed *loginError
		switch {
		case err == nil:
			return m, nil
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case errors.Is(err, errNoMaster):
			d.cannotShare = true
			return nil, nil
		case errors.Is(err, errExpired):
			continue
		case !errors.As(err, &failed):
			return nil, err
		}

		pauses := pausesAfter(failed.output)
		switch {
		case talk.hasQueued && pauses != nil:
			continue // the server has lost patience; now the login has the turn, and so is not queued again
		case talk.hasAsked, talk.hasWaited:
			return nil, talk.explain(ctx, failed)
		case failures < len(pauses):
			talk.yieldTurn()
			if err := proc.Sleep(ctx, jittered(pauses[failures])); err != nil {
				return nil, err
			}
			failures++
			continue
		}
		if trouble := doctor.Explain(l.host.Name, failed.output+"\n"+failed.Error()); trouble != nil {
			return nil, trouble
		}
		return nil, nil // a plain login works, or shows the error
	}
}

// A loginError is the exit of an ssh that has not logged in.
type loginError struct {
	error
	output string
}

// logIn is one attempt of connect.
func (l *Login) logIn(ctx context.Context, talk *dialog) (*master, error) {
	talk.attempt = attempt{}
	free, err := talk.admit(ctx)
	if err != nil {
		return nil, err
	}
	defer free()

	m, err := l.startMaster(talk)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoMaster, err)
	}
	questions, stop := m.receiveQuestions()
	defer stop() // after the kill: ssh sends an empty password if a question gets no answer

	err = talk.awaitLogin(ctx, m, questions)
	talk.hasWaited = m.printed > 0 && time.Since(m.began) > slowLogin
	if err != nil && m.reportsGreeting && !m.isGreeted() {
		talk.isRefusedByProxy = talk.isUnanswered || strings.Contains(m.output(), "Permission denied (")
	}

	ls := l.logins
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if err != nil {
		m.kill()
		return nil, err
	}
	m.wasTypedFor = talk.hasAsked
	m.printed = len(m.output())
	m.holders = 1
	m.keeper = newKeeper(m, l.host.Name)
	ls.masters[m] = true
	return m, nil
}

func (l *Login) startMaster(talk *dialog) (_ *master, err error) {
	life, err := l.logins.lifeline()
	if err != nil {
		return nil, err
	}
	m := &master{config: l.config, began: time.Now(), ended: make(chan struct{})}
	if err := m.makeFolder(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			m.questions.Close()
			os.RemoveAll(m.dir)
		}
	}()

	// Unlike a pipe, a file is complete whenever ssh has got to a question or to its end.
	output, err := os.OpenFile(m.outputPath(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer output.Close()

	env, options, err := talk.prepare(m.dir)
	if err != nil {
		return nil, err
	}
	if talk.isAllowed && hasProxy(l.config) {
		options = append(options, m.proxyOptions()...)
	}
	options = append(options,
		"LogLevel=INFO", // a lower level hides what the server tells the user
		"ControlMaster=yes", "ControlPath="+m.socket(), "ControlPersist=no",
		"PermitLocalCommand=yes", "LocalCommand=echo "+loggedIn,

		// Each command has its own timeout, and that of an agent depends on -lease.
		"ServerAliveCountMax=100000",
	)

	args := append([]string{"-c", masterScript, "rr-ssh", m.dir, "-N"}, sshOptions(l.config, options...)...)
	m.cmd = exec.Command("/bin/sh", append(args, l.host.Name)...)
	m.cmd.Env = env
	m.cmd.Stdout = output
	m.cmd.Stderr = output
	m.cmd.ExtraFiles = []*os.File{life}
	m.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // out of reach of Ctrl-C, and without a terminal
	if err := m.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		m.err = m.cmd.Wait()
		close(m.ended)
	}()
	return m, nil
}

// lifeline returns the reading end of the pipe whose end kills the masters.
func (ls *Logins) lifeline() (_ *os.File, err error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()

	if ls.lifeReader == nil {
		ls.lifeReader, ls.lifeWriter, err = os.Pipe()
	}
	return ls.lifeReader, err
}

// plainFolder matches a folder in whose path ssh expands nothing, and which leaves room for a socket. The path of one has
// at most 103 bytes, and ssh appends 17 to it at first.
var plainFolder = regexp.MustCompile(`^/[\w./-]{0,55}$`)

// makeFolder creates the master's folder, and the socket for questions. That also shows that the disk can hold sockets.
func (m *master) makeFolder() (err error) {
	for _, parent := range []string{os.TempDir(), os.Getenv("XDG_RUNTIME_DIR"), "/tmp"} {
		if !plainFolder.MatchString(parent) {
			continue
		}
		if m.dir, err = os.MkdirTemp(parent, "rr-ssh-"); err != nil {
			continue
		}
		if m.questions, err = net.Listen("unix", filepath.Join(m.dir, questionSocket)); err == nil {
			return nil
		}
		os.Remove(m.dir)
	}
	return err
}

// noOwnLogin is the option for a client that must not log in by itself when it gets no session from the master.
const noOwnLogin = "ProxyCommand=false"

// noSession matches the output of a client that has got no session from the master, and so has not started its command.
var noSession = regexp.MustCompile(`(?m)^(mux_client_(hello_exchange|request_alive|request_session)|muxclient|Control socket connect)\b`)

// clientOptions is sshOptions for a command that uses the master.
func (m *master) clientOptions(first ...string) []string {
	first = append(first, "ControlPath="+m.socket(), "ClearAllForwardings=yes") // the master has the ports
	return sshOptions(m.config, first...)
}

func (m *master) socket() string     { return filepath.Join(m.dir, "master") }
func (m *master) outputPath() string { return filepath.Join(m.dir, "output") }

// output returns what ssh has printed, or "" once the folder is removed.
func (m *master) output() string {
	text, _ := os.ReadFile(m.outputPath())
	return string(text)
}

// unseenOutput returns the output after m.printed.
func (m *master) unseenOutput() string {
	output := m.output()
	return strings.ReplaceAll(output[min(m.printed, len(output)):], loggedIn+"\n", "")
}

// takeOutput is unseenOutput for a caller that shows it.
func (m *master) takeOutput() string {
	output := m.output()
	unseen := output[min(m.printed, len(output)):]
	m.printed = len(output)
	return strings.ReplaceAll(unseen, loggedIn+"\n", "")
}

// lastWords returns why a master that had logged in has ended.
func (m *master) lastWords() string {
	return cmp.Or(proc.LastLine([]byte(m.unseenOutput())), "the ssh connection has ended")
}

// isAlive reports whether commands can use m, which may be nil.
func (m *master) isAlive() bool {
	if m == nil {
		return false
	}
	select {
	case <-m.ended:
		return false
	default:
		_, err := os.Stat(m.socket())
		return err == nil
	}
}

// disconnect ends ssh, and leaves a proxy to end by itself.
func (m *master) disconnect() {
	_ = m.cmd.Process.Kill() // it may have exited
	<-m.ended
	os.RemoveAll(m.dir)
}

// kill also ends the other processes of the master. Call it only once: until then, the shell of masterScript keeps the
// number of the process group from being reused.
func (m *master) kill() {
	_ = syscall.Kill(-m.cmd.Process.Pid, syscall.SIGKILL)
	m.disconnect()
}
