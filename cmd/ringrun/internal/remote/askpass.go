package remote

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// How the questions of ssh reach the user. A master has no terminal, so it runs the program in SSH_ASKPASS for each, and
// so does the ssh to a jump host. That program is ringrun under another name. It passes the question to the ringrun that
// has started the master, which asks about one host at a time, on its terminal or with the user's own SSH_ASKPASS.

const (
	// AskpassName is the name under which ringrun must call RunAskpass.
	AskpassName    = "rr-askpass"
	questionSocket = "questions" // in the same folder

	// typingWait is the time for one answer. By default sshd waits no longer either (LoginGraceTime).
	typingWait = 2 * time.Minute
	// queueWait is how long a login stays open while the user is asked about other hosts.
	queueWait = 30 * time.Second
	// proxyWait replaces ConnectTimeout, which also runs while the user answers a jump host.
	proxyWait = 10 * time.Minute
)

// errNotReady reports that a login must begin again once the user can be asked. No answer has been sent.
var errNotReady = errors.New("the user cannot be asked yet")

// A question is one call of SSH_ASKPASS.
type question struct {
	Text string
	Kind string // SSH_ASKPASS_PROMPT: "confirm", "none" for a notice, or "" for a secret

	asker net.Conn
}

// RunAskpass passes on the question in its arguments, and prints the answer.
func RunAskpass() error {
	q := question{Text: strings.Join(os.Args[1:], " "), Kind: os.Getenv("SSH_ASKPASS_PROMPT")}
	answer, err := q.send(filepath.Join(filepath.Dir(os.Args[0]), questionSocket))
	if err != nil {
		if q.Kind == "" {
			_ = syscall.Kill(os.Getppid(), syscall.SIGKILL) // ssh would try an empty password
		}
		return err
	}
	_, err = fmt.Println(answer)
	return err
}

func (q question) send(socket string) (answer string, err error) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	if err := gob.NewEncoder(conn).Encode(q); err != nil {
		return "", err
	}
	err = gob.NewDecoder(conn).Decode(&answer)
	return answer, err
}

func (q question) reply(answer string) {
	_ = gob.NewEncoder(q.asker).Encode(answer) // if ssh has exited, its output says why
}

// receiveQuestions delivers the questions of a master until stop is called.
func (m *master) receiveQuestions() (_ <-chan question, stop func()) {
	questions := make(chan question)
	ctx, cancel := context.WithCancel(context.Background())
	var receiving sync.WaitGroup
	receiving.Go(func() {
		for {
			conn, err := m.questions.Accept()
			if err != nil {
				return
			}
			context.AfterFunc(ctx, func() { conn.Close() })

			q := question{asker: conn}
			if gob.NewDecoder(conn).Decode(&q) != nil {
				continue
			}
			select {
			case questions <- q:
			case <-ctx.Done():
			}
		}
	})
	return questions, func() {
		cancel()
		m.questions.Close()
		receiving.Wait()
	}
}

// A dialog is the questions about one host, during all attempts to log in.
type dialog struct {
	login     *Login
	isAllowed bool

	hasTurn  bool        // it has the element of Logins.dialog
	hasAsked bool        // the user has had a question
	answers  [][2]string // each with its question
}

// prepare returns the environment and the options for a master with this folder.
func (d *dialog) prepare(dir string) (env, options []string, err error) {
	self, err := pinned.Executable()
	if err != nil {
		return nil, nil, err
	}
	askpass := filepath.Join(dir, AskpassName)
	if err := os.Symlink(self, askpass); err != nil {
		return nil, nil, err
	}

	// ssh uses SSH_ASKPASS if it has no terminal, but a display. SSH_ASKPASS_REQUIRE=force would need OpenSSH 8.4, and
	// would take the questions away from a proxy that has a terminal of its own, such as sshpass.
	env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "SSH_ASKPASS") })
	env = append(env, "SSH_ASKPASS="+askpass)
	if os.Getenv("DISPLAY") == "" {
		env = append(env, "DISPLAY=none")
		options = append(options, "ForwardX11=no")
	}

	if d.isAllowed && d.asker() != nil && d.login.config["batchmode"] != "yes" {
		options = append(options, "BatchMode=no")
	}
	if d.hasTurn && hasProxy(d.login.config) {
		options = append(options, fmt.Sprint("ConnectTimeout=", proxyWait.Seconds()))
	}
	return env, options, nil
}

// asker returns the way to ask the user that ssh would choose, or nil if there is none.
func (d *dialog) asker() func(ctx context.Context, prompt string) (string, error) {
	require := strings.ToLower(os.Getenv("SSH_ASKPASS_REQUIRE"))
	hasDisplay := os.Getenv("DISPLAY") != "" || os.Getenv("WAYLAND_DISPLAY") != ""
	hasProgram := os.Getenv("SSH_ASKPASS") != "" && require != "never" && (hasDisplay || require == "force")

	switch {
	case hasProgram && (require == "force" || require == "prefer"):
		return d.askProgram
	case isInForeground():
		return d.askTerminal
	case hasProgram:
		return d.askProgram
	}
	return nil
}

// askTerminal names the host, which the question for a passphrase does not.
func (d *dialog) askTerminal(ctx context.Context, prompt string) (string, error) {
	return readSecret(ctx, "ringrun: host "+d.login.host.Name+": "+prompt)
}

// askProgram runs the user's SSH_ASKPASS.
func (d *dialog) askProgram(ctx context.Context, prompt string) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, os.Getenv("SSH_ASKPASS"), prompt)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := proc.RunGuarded(cmd, d.login.guard); err != nil {
		return "", fmt.Errorf("SSH_ASKPASS: %w", proc.FailureCause(ctx, err, stderr.Bytes()))
	}
	answer, _, _ := strings.Cut(stdout.String(), "\n")
	return answer, nil
}

// answer handles a question of a master. After an error the master must be killed.
func (d *dialog) answer(ctx context.Context, q question, m *master) error {
	name, out := d.login.host.Name, d.login.logins.out
	switch {
	case q.Kind == "none": // such as a request to touch a security key
		out.Note("host %s: %s", name, q.Text)
		q.reply("")
		return nil
	case q.Kind == "confirm", strings.Contains(q.Text, "(yes/no"): // ringrun accepts no host key
		q.reply("no")
		return nil
	}

	ask := d.asker()
	if !d.isAllowed || ask == nil {
		if strings.HasPrefix(q.Text, "Enter passphrase for") {
			q.reply("") // ssh tries its next key
			return nil
		}
		return &doctor.Trouble{
			Said:   strings.TrimRight(q.Text, ": "),
			Cause:  "a jump host asks for a password or a second factor, and there is nobody to ask",
			Remedy: "start ringrun in the foreground of a terminal, or use a key for that host",
		}
	}
	if err := d.awaitTurn(ctx); err != nil {
		return err
	}

	// The server's instructions for a second factor are in the output.
	for line := range strings.Lines(m.unseenOutput()) {
		out.Note("host %s: %s", name, strings.TrimSpace(line))
	}
	m.printed = len(m.output())

	typing, cancel := context.WithTimeoutCause(ctx, typingWait, fmt.Errorf("no answer within %v", typingWait))
	defer cancel()
	answer, err := ask(typing, q.Text)
	d.hasAsked = d.hasAsked || ctx.Err() == nil
	if err != nil {
		return fmt.Errorf("%s: %w", strings.TrimRight(q.Text, ": "), err)
	}

	// ssh asks again after a wrong answer. A program would repeat it, until the account is locked.
	if slices.Contains(d.answers, [2]string{q.Text, answer}) {
		return d.rejection(strings.TrimRight(q.Text, ": "))
	}
	d.answers = append(d.answers, [2]string{q.Text, answer})
	q.reply(answer)
	return nil
}

// awaitTurn is begin for a login that is open. It returns errNotReady if that login would time out.
func (d *dialog) awaitTurn(ctx context.Context) error {
	if d.hasTurn {
		return nil
	}
	if hasProxy(d.login.config) {
		return errNotReady // it needs proxyWait
	}

	ctx, cancel := context.WithTimeoutCause(ctx, queueWait, errNotReady)
	defer cancel()
	return d.begin(ctx)
}

// begin waits until the user is asked about no other host.
func (d *dialog) begin(ctx context.Context) error {
	select {
	case d.login.logins.dialog <- struct{}{}:
		d.hasTurn = true
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (d *dialog) end() {
	if d.hasTurn {
		<-d.login.logins.dialog
	}
}

// explain corrects the error of a login for which the user has typed.
func (d *dialog) explain(err error) error {
	if t, ok := errors.AsType[*doctor.Trouble](err); ok && strings.Contains(t.Said, "Permission denied") {
		return d.rejection(t.Said)
	}
	return err
}

func (d *dialog) rejection(said string) error {
	return &doctor.Trouble{
		Said:   said,
		Cause:  "the password, passphrase or second factor was not accepted",
		Remedy: "check it, and the user's name, with ssh " + d.login.host.Name + " true",
	}
}
