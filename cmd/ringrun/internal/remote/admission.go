package remote

import (
	"context"
	"math/rand/v2"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// Servers turn away logins that come too fast. So few are under way at once, and one that is turned away is repeated.

const (
	// mostLogins is below the 10 at which sshd begins to drop logins by default (MaxStartups).
	mostLogins = 8
	// slotTime is the longest that a login counts among those. Otherwise dead hosts would hold up the live ones.
	slotTime = 2 * time.Second
	// limitWindow is a little more than the time in which "ufw limit" counts connections, including those that it refuses.
	limitWindow = 32 * time.Second
)

// The pauses before the repetitions of a login. A refusal gets few: most often no sshd listens, which must be reported
// soon, and each attempt counts against a firewall's limit.
var (
	refusedPauses = []time.Duration{time.Second, 2 * time.Second, 4 * time.Second}
	closedPauses  = []time.Duration{time.Second / 4, time.Second / 2, time.Second, 2 * time.Second, 3 * time.Second, 4 * time.Second}
)

var (
	// turnedAway matches the lines of an ssh whose connection was refused or closed, at any stage of the login.
	turnedAway = regexp.MustCompile(`(?m)^.*(Connection refused|exchange_identification|Connection (closed|reset) by|Broken pipe).*$`)
	// beforeGreeting matches those that ssh prints only before it can have sent a command.
	beforeGreeting = regexp.MustCompile(`ssh: connect to host |exchange_identification: `)
)

// Try calls attempt, which runs one Command and returns it with its stderr. That logs in by itself only if there is no shared
// connection, or if the server refuses a session on it twice. Without a shared connection Try waits for a slot. It calls
// attempt again if a login was turned away, and returns the error of the last call.
func (l *Login) Try(ctx context.Context, attempt func() (cmd *exec.Cmd, stderr string, err error)) error {
	if l.master != nil {
		resume := l.master.keeper.pause()
		defer resume()
		l.master.keeper.awaitHandover(ctx)
	}

	// sshd counts a session until it has handled its end. If that arrives together with the request for the next, a server
	// with MaxSessions=1 refuses this one. The refusal shows that the end has arrived, so a second request needs no pause.
	if l.master.isAlive() {
		l.isSharedOnly = true
		cmd, stderr, err := attempt()
		l.isSharedOnly = false

		l.hasAnswered = l.hasAnswered || err == nil
		hasNotStarted := noSession.MatchString(stderr) || beforeGreeting.MatchString(stderr)
		if err == nil || cmd.ProcessState.ExitCode() != 255 || !hasNotStarted {
			return err
		}
	}

	for failures := 0; ; failures++ {
		free := func() {}
		if l.host.Via != hosts.ViaSlurm && !l.hasUsersMaster && !l.master.isAlive() {
			var err error
			if free, err = l.logins.takeSlot(ctx); err != nil {
				return err
			}
		}
		cmd, stderr, err := attempt()
		free()

		if err == nil {
			l.hasAnswered = true
			return nil
		}
		if cmd.ProcessState.ExitCode() != 255 || !beforeGreeting.MatchString(stderr) {
			return err
		}

		var pause time.Duration
		switch pauses := pausesAfter(stderr); {
		case failures < len(pauses):
			pause = jittered(pauses[failures])
		case failures == len(pauses) && failures > 0 && l.hasAnswered:
			pause = limitWindow
			l.logins.out.Note("host %s turns away further logins, perhaps because it limits their rate; trying again in %v", l.host.Name, pause)
		default:
			return err
		}
		if proc.Sleep(ctx, pause) != nil {
			return interruptedOr(ctx, err)
		}
	}
}

// interruptedOr returns the cause of ctx if that is a signal, and otherwise err, which says more than a timeout.
func interruptedOr(ctx context.Context, err error) error {
	if cause, ok := context.Cause(ctx).(proc.Interrupted); ok {
		return cause
	}
	return err
}

// takeSlot waits until a further login may begin. The caller calls free when that is over.
func (ls *Logins) takeSlot(ctx context.Context) (free func(), err error) {
	select {
	case ls.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	leave := sync.OnceFunc(func() { <-ls.slots })
	expiry := time.AfterFunc(slotTime, leave)
	return func() {
		expiry.Stop()
		leave()
	}, nil
}

// pausesAfter returns the pauses for a login that has failed with this output, or none if it must not be repeated.
func pausesAfter(output string) []time.Duration {
	// If a jump host rejects a key or finds no route, the connection through it is closed too.
	rest := turnedAway.ReplaceAllString(output, "")
	hasOtherCause := doctor.Explain("", rest+"\nexit status 255") != nil

	switch {
	case rest == output, hasOtherCause:
		return nil
	case strings.Contains(output, "Connection refused"):
		return refusedPauses
	}
	return closedPauses
}

// jittered varies a pause by 20 %, so that logins that were turned away together do not return together.
func jittered(pause time.Duration) time.Duration {
	return time.Duration(float64(pause) * (0.8 + 0.4*rand.Float64()))
}
