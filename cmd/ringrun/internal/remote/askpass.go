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
)

// errExpired reports that a login has waited for the turn until the server has given it up. It must begin again.
var errExpired = errors.New("the login has expired")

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
	login       *Login
	destination *destination
	isAllowed   bool // the login may wait for the user

	hasTurn   bool // it has the element of Logins.turn
	needsUser bool // ssh has had a question or a notice for the user
	hasAsked  bool // the user has had a question
	attempt
}

// An attempt is what a dialog knows about its newest master.
type attempt struct {
	hasQueued        bool // it was open while it waited for the turn
	hasWaited        bool // it has shown something, and was slow: a repetition would wait again
	isUnanswered     bool // a question got no answer
	isRefusedByProxy bool // it has failed for want of a login to the proxy
	isSpared         bool // it was not begun, because of a refusal

	lastQuestion, lastAnswer string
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
	ask := d.asker()
	canAsk := d.isAllowed && ask != nil
	switch {
	case q.Kind == "none": // such as a request to touch a security key
		d.noteQuestion()
		d.show(q.Text)
		q.reply("")
		return nil
	case q.Kind == "confirm", strings.Contains(q.Text, "(yes/no"): // ringrun accepts no host key
		q.reply("no")
		return nil
	case !canAsk && strings.HasPrefix(q.Text, "Enter passphrase for"):
		q.reply("") // ssh tries its next key
		return nil
	}

	d.noteQuestion()
	subject := strings.TrimRight(q.Text, ": ")
	if !canAsk {
		d.isUnanswered = true
		return &doctor.Trouble{
			Said:   subject,
			Cause:  "a jump host asks for a password or a second factor, and there is nobody to ask",
			Remedy: "start ringrun in the foreground of a terminal, or use a key for that host",
		}
	}
	if err := d.queue(ctx, m); err != nil {
		return err
	}

	// The server's instructions for a second factor are in the output.
	output := m.takeOutput()
	d.show(output)

	typing, cancel := context.WithTimeoutCause(ctx, typingWait, fmt.Errorf("no answer within %v", typingWait))
	defer cancel()
	answer, err := ask(typing, q.Text)
	d.hasAsked = d.hasAsked || ctx.Err() == nil
	if err != nil {
		d.isUnanswered = true
		return fmt.Errorf("%s: %w", subject, err)
	}

	// A program would repeat a wrong password until the account is locked. Only ssh can tell that it was wrong: a question
	// also comes twice if two hosts take the same key, or if a server has two modules that check the password.
	if strings.Contains(output, tryAgain) && q.Text == d.lastQuestion && answer == d.lastAnswer {
		d.isUnanswered = true
		return d.rejection(subject)
	}
	d.lastQuestion, d.lastAnswer = q.Text, answer
	q.reply(answer)
	return nil
}

// tryAgain is what ssh prints after a password was rejected.
const tryAgain = "Permission denied, please try again."

// queue takes the turn for a login that is open.
func (d *dialog) queue(ctx context.Context, m *master) error {
	if d.hasTurn {
		return nil
	}
	d.hasQueued = len(d.login.logins.turn) > 0
	if err := d.takeTurn(ctx); err != nil {
		return err
	}
	if time.Since(m.began) > typingWait {
		return errExpired
	}
	return nil
}

// explain returns the error of a login that has waited for the user.
func (d *dialog) explain(ctx context.Context, failed *loginError) error {
	err := ShellError(ctx, d.login.host.Name, failed.error, []byte(failed.output))
	t, isKnown := errors.AsType[*doctor.Trouble](err)
	switch {
	case isKnown && d.hasAsked && strings.Contains(t.Said, "Permission denied"):
		return d.rejection(t.Said)
	case slices.Equal(pausesAfter(failed.output), closedPauses):
		return &doctor.Trouble{
			Said:   proc.LastLine([]byte(failed.output)),
			Cause:  "the server has closed the connection during the login, perhaps because that took too long",
			Remedy: "try again; see LoginGraceTime, MaxStartups and PerSourcePenalties in its sshd_config",
		}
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
