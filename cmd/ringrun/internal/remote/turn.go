package remote

import (
	"context"
	"fmt"
	"time"
)

// The order of logins that may need the user, who answers for one host at a time: that host has the turn.
//
// A login that waits for the turn with an open connection does harm. The server ends it after LoginGraceTime, and since
// OpenSSH 9.8 it bars an address after a few logins that were not finished (PerSourcePenalties). So logins take the turn
// before they begin, until one on the same route has shown that it has no questions. If a later one has a question after
// all, it stays open until it has the turn.

// A refusal is a failed login to a proxy. The other hosts behind that proxy would fail alike, and add to its penalties.
type refusal struct {
	err   error
	until time.Time
}

// refusalTime is how long a refusal stands for the other hosts. One that is added to the run later gets its own attempt.
const refusalTime = 30 * time.Second

// routeOf names the hosts that are expected to have questions alike. All with a ProxyCommand count as one route, since
// commands that differ may well lead to the same jump host.
func routeOf(config map[string]string) string {
	if config["proxycommand"] != "" {
		return "proxycommand"
	}
	return config["proxyjump"]
}

// admit waits until an attempt to log in may begin. The caller calls free when that is over.
func (d *dialog) admit(ctx context.Context) (free func(), err error) {
	for {
		if d.beginsAlone() {
			if err := d.takeTurn(ctx); err != nil {
				return nil, err
			}
			if !d.beginsAlone() {
				d.yieldTurn()
			}
		}
		if err := d.earlierRefusal(); err != nil {
			return nil, err
		}

		free, err := d.login.logins.takeSlot(ctx)
		if err != nil || d.hasTurn || !d.beginsAlone() {
			return free, err
		}
		free() // another login on the route has had a question meanwhile
	}
}

// beginsAlone reports whether the login needs the turn to begin. With nobody to ask, that still spares a jump host from
// many failures at once.
func (d *dialog) beginsAlone() bool {
	config := d.login.config
	if !d.isAllowed || (!hasProxy(config) && d.asker() == nil) {
		return false
	}
	_, isQuiet := d.login.logins.quietRoutes.Load(routeOf(config))
	return !isQuiet
}

// turnTime is how long a login keeps the turn without a question. Otherwise a dead host would hold up the live ones.
// It is longer for a proxy, at which the logins of many hosts would pile up.
func (d *dialog) turnTime() time.Duration {
	if hasProxy(d.login.config) {
		return slowLogin
	}
	return slotTime
}

// takeTurn waits until no other host has the turn.
func (d *dialog) takeTurn(ctx context.Context) error {
	if d.hasTurn {
		return nil
	}
	select {
	case d.login.logins.turn <- struct{}{}:
		d.hasTurn = true
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// yieldTurn gives up the turn, unless the login has had a question.
func (d *dialog) yieldTurn() {
	if !d.needsUser {
		d.endTurn()
	}
}

func (d *dialog) endTurn() {
	if d.hasTurn {
		d.hasTurn = false
		<-d.login.logins.turn
	}
}

// noteQuestion makes further logins on the route wait for the turn.
func (d *dialog) noteQuestion() {
	if d.isAllowed {
		d.needsUser = true
		d.login.logins.quietRoutes.Delete(routeOf(d.login.config))
	}
}

// end records what the login, which has ended with err, has shown about its route. Then it gives up the turn.
func (d *dialog) end(ctx context.Context, err error) {
	defer d.endTurn()

	l := d.login
	switch {
	case !d.isAllowed, ctx.Err() != nil, d.isSpared:
	case d.isRefusedByProxy && err != nil:
		err = fmt.Errorf("not tried, since the login to its proxy has failed for host %s: %w", l.host.Name, err)
		l.logins.refusals.Store(proxyOf(l.config), refusal{err, time.Now().Add(refusalTime)})
	case !d.needsUser:
		l.logins.quietRoutes.Store(routeOf(l.config), nil)
	}
}

// earlierRefusal returns an error if the proxy has just refused the login for another host.
func (d *dialog) earlierRefusal() error {
	stored, _ := d.login.logins.refusals.Load(proxyOf(d.login.config))
	if r, ok := stored.(refusal); ok && time.Now().Before(r.until) {
		d.isSpared = true
		return r.err
	}
	return nil
}
