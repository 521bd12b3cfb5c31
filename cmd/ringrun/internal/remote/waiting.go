package remote

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
)

// What ringrun does while a master logs in: it shows what ssh prints, and limits the time. A login may wait for the user
// without a question, as when it prints a link at which it must be confirmed.

const (
	// pollTime is the time between two looks at whether a master has logged in.
	pollTime = 10 * time.Millisecond
	// showTime is how long a login must go on after some output until that is shown. Quick logins keep their banners.
	showTime = 2 * time.Second
	// userWait replaces hosts.LoginWait once a first login has asked or shown something.
	userWait = 10 * time.Minute
)

// awaitLogin answers the questions of a master until it has its socket.
func (d *dialog) awaitLogin(ctx context.Context, m *master, questions <-chan question) error {
	l := d.login
	poll := time.NewTicker(pollTime)
	defer poll.Stop()

	wait := hosts.LoginWait
	slow, late := time.After(slowLogin), time.After(wait)
	turnOver := time.After(d.turnTime())
	var show, greeting <-chan time.Time
	if m.reportsGreeting {
		greeting = time.After(connectTimeout(l.config))
	}
	waitForUser := func() {
		wait = userWait
		late = time.After(wait)
		greeting = nil
	}

	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-turnOver:
			d.yieldTurn()
		case <-slow:
			l.noteWait(wait)
		case <-late:
			return d.timeout(m, wait)
		case <-greeting:
			if !m.isGreeted() && m.output() == "" {
				return noGreeting(l.config)
			}

		case <-show:
			show = nil
			d.showWaiting(m)
			if d.isAllowed && wait < userWait {
				waitForUser()
			}

		case q := <-questions:
			if err := d.answer(ctx, q, m); err != nil {
				return err
			}
			show = nil
			slow = time.After(slowLogin)
			if d.needsUser {
				waitForUser()
			}

		case <-m.ended:
			output := m.output()
			if m.err == nil || strings.Contains(output, loggedIn) || strings.Contains(output, "unix_listener") {
				return errNoMaster
			}
			return &loginError{m.err, output}

		case <-poll.C:
			hasLoggedIn := strings.Contains(m.output(), loggedIn)
			if _, err := os.Stat(m.socket()); err == nil {
				return nil
			}
			if hasLoggedIn { // a script in place of ssh has chosen another ControlPath, or runs ssh elsewhere
				return errNoMaster
			}
			if show == nil && m.unseenOutput() != "" {
				show = time.After(showTime)
			}
		}
	}
}

// showWaiting shows the new output of a login that waits. The attempts to reach a lost host do not repeat a banner.
func (d *dialog) showWaiting(m *master) {
	text := m.takeOutput()
	if text != d.destination.lastShown {
		d.destination.lastShown = text
		d.show(text)
	}
}

func (d *dialog) show(text string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" {
			d.login.logins.out.Note("host %s: %s", d.login.host.Name, line)
		}
	}
}

// timeout returns the error for a login that has not ended in time.
func (d *dialog) timeout(m *master, waited time.Duration) error {
	if m.printed == 0 {
		return noAnswer(d.login.host, waited)
	}
	return &doctor.Trouble{
		Said:   fmt.Sprintf("no login within %v", waited),
		Cause:  "ssh still waits after the lines that it has printed",
		Remedy: "do what they ask for; ssh -v " + d.login.host.Name + " true shows where it waits",
	}
}

// proxyOptions returns the options for a master whose proxy may wait for the user. ConnectTimeout would run meanwhile,
// so awaitLogin takes over its job, and learns from KnownHostsCommand that the host has answered. That command prints no
// key. If the user has their own, or ssh is too old, a dead host is reported only after hosts.LoginWait.
func (m *master) proxyOptions() []string {
	options := []string{"ConnectTimeout=86400"}

	// ssh -G lists KnownHostsCommand only if it is set. LogVerbose is always listed, and came with it in OpenSSH 8.5.
	m.reportsGreeting = m.config["logverbose"] != "" && m.config["knownhostscommand"] == ""
	if m.reportsGreeting {
		options = append(options, `KnownHostsCommand=/bin/sh -c "true >`+m.greetingPath()+`; exit 0"`)
	}
	return options
}

func (m *master) greetingPath() string { return filepath.Join(m.dir, "greeted") }

// isGreeted reports whether the host's sshd has answered. It needs reportsGreeting.
func (m *master) isGreeted() bool {
	_, err := os.Stat(m.greetingPath())
	return err == nil
}

// noGreeting is the error for a host behind a proxy that neither answers nor asks.
func noGreeting(config map[string]string) error {
	return &doctor.Trouble{
		Said:   fmt.Sprintf("no answer through the proxy within %v", connectTimeout(config)),
		Cause:  "the proxy is slow or down, or the host behind it is down",
		Remedy: "is it up? for a slow proxy, raise ConnectTimeout in ~/.ssh/config",
	}
}
