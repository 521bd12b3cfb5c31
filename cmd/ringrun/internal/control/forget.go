package control

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http/httptrace"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
)

// forgetGuests is "ringrun drain -forget". It first drains the guests' peers, which costs the others no step, and then
// has one of the owner's peers shut the guests out, whether they have left or not.
func forgetGuests(ctx context.Context, a *runs.Client, out *console.Printer, names []string, host string, grace time.Duration) error {
	if err := a.Credential.OwnerOnly("ban guests"); err != nil {
		return err
	}
	guests, err := guestsOf(ctx, a, names, host)
	if err != nil {
		return err
	}
	answers, err := a.All(ctx)
	if err != nil {
		return err
	}
	var owners, leavers []elastic.StatusPeer
	for _, p := range runs.Living(answers) {
		if guest := membership.GuestOf(p.ID); guest == "" {
			owners = append(owners, p)
		} else if slices.Contains(guests, guest) {
			leavers = append(leavers, p)
		}
	}
	if len(owners) == 0 {
		return errors.New("none of the run owner's peers answers, and only they can ban a guest: start one with ringrun -join")
	}
	leavers = filter(leavers, func(p elastic.StatusPeer) bool { return a.Post(ctx, p.Addr, "/drain") == nil })
	if _, err := awaitLeavers(ctx, a, leavers, grace); err != nil {
		return err
	}
	for _, guest := range guests {
		for _, p := range owners {
			if err = forgetAt(ctx, a, p.Addr, guest); err == nil {
				break
			}
		}
		if err != nil {
			return err
		}
		out.Note("guest %s is banned, and its ticket is revoked", guest)
	}
	return nil
}

// forgetAt asks one of the owner's peers to forget a guest. It checks who has agreed: the guest may be the relay.
func forgetAt(ctx context.Context, a *runs.Client, addr, guest string) error {
	var conn *tls.Conn
	trace := &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { conn = got.Conn.(*tls.Conn) }}
	if err := a.Post(httptrace.WithClientTrace(ctx, trace), addr, "/forget?guest="+guest); err != nil {
		return err
	}
	if id := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; membership.GuestOf(id) != "" {
		return fmt.Errorf("%s has answered instead of the owner's peer at %s: repeat the command on that peer's host", id, addr)
	}
	return nil
}

// guestsOf returns the guests of the named peers, which need not be in the run if their whole IDs are given, and of
// the peers on a host.
func guestsOf(ctx context.Context, a *runs.Client, names []string, host string) (guests []string, err error) {
	var whole, short []string
	for _, name := range names {
		if membership.GuestOf(name) != "" {
			whole = append(whole, name)
		} else {
			short = append(short, name)
		}
	}
	found, err := leaversOf(ctx, a, short, host)
	if err != nil {
		return nil, err
	}
	for _, id := range append(whole, runs.IDs(found)...) {
		guest := membership.GuestOf(id)
		if guest == "" {
			return nil, fmt.Errorf("%s is not a guest's peer: it has the run's secret, so the only way to ban it is to start a new run with another secret", id)
		}
		guests = append(guests, guest)
	}
	return slices.Compact(slices.Sorted(slices.Values(guests))), nil
}
