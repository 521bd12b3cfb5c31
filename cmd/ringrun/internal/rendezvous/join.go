package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/membership"
)

// The launcher at the endpoint founds the group. If its host was lost and comes back, the same command must not begin a
// second run beside the first. So all other launchers keep sending invitations to the endpoint, and a launcher there waits
// for one before it admits anybody. A launcher that has had ranks never founds a group.

const (
	invitePause = 500 * time.Millisecond
	// invitationWait is how long a founder waits for an invitation.
	invitationWait = 3 * time.Second
	// slowAdmission is the time after which a launcher explains why it may have to wait. It is longer than a group
	// lingers after its end.
	slowAdmission = 6 * time.Second
)

// A rejoin is the error of a session after which the launcher looks for the group again, at these addresses.
type rejoin struct {
	error
	addrs []string
}

// Run takes part in rounds until the run has ended. It returns nil only if the ranks of all hosts have finished.
func Run(ctx context.Context, cfg Config) error {
	var contacts []string
	hasTrained := false
	deadline := time.Now().Add(cfg.JoinTimeout)

	for {
		s := newSession(cfg)
		err := s.run(ctx, contacts, deadline)
		again, isRejoin := errors.AsType[rejoin](err)
		switch {
		case err != nil && ctx.Err() != nil:
			return context.Cause(ctx)
		case !isRejoin:
			return err
		case s.started > 0:
			hasTrained = true
			deadline = time.Now().Add(cfg.JoinTimeout)
		case time.Now().After(deadline):
			return again.error
		}

		if len(again.addrs) > 0 || !hasTrained {
			contacts = again.addrs
		}
		cfg.IsEndpoint = cfg.IsEndpoint && !hasTrained
		if err := proc.Sleep(ctx, invitePause); err != nil {
			return err
		}
	}
}

// groupName returns the name of the launchers' group. It appears in the error of a launcher that is refused.
func (c Config) groupName() string {
	return fmt.Sprintf("nnodes-%d:%d-id-%08x", c.Least, c.Most, crc32.ChecksumIEEE([]byte(c.RunID)))
}

// start opens this launcher's port. Without contacts it founds the group, or looks for it at the endpoint.
func (s *session) start(ctx context.Context, contacts []string, deadline time.Time) (err error) {
	cfg := s.cfg
	if len(contacts) == 0 && !cfg.IsEndpoint {
		contacts = []string{cfg.Endpoint}
	}
	s.isFounder = len(contacts) == 0

	routes := http.NewServeMux()
	routes.HandleFunc("POST /report", s.serveReport)
	routes.HandleFunc("POST /invite", s.serveInvitation)
	s.node, err = membership.Start(ctx, membership.Config{
		ID: s.machine.self, Run: cfg.groupName(), Secret: cfg.Secret, Bind: cfg.Bind, Advertise: cfg.Advertise,
		Found: s.isFounder, Join: contacts, JoinWait: max(time.Until(deadline), 0), JoinTimeout: cfg.JoinTimeout + slowAdmission,
		Limit: cfg.Most, OnPartition: cfg.OnPartition, Control: routes,
	})
	if err != nil {
		return fmt.Errorf("meet the other launchers, which need the same secret, -nnodes and -rdzv-id: %w", err)
	}
	s.startedAt = time.Now()
	return nil
}

// awaitInvitation keeps a new group closed for a moment. It returns a rejoin if the run turns out to exist already.
func (s *session) awaitInvitation(ctx context.Context) error {
	s.node.Expect(membership.MaxPeers)
	select {
	case addr := <-s.invitations:
		return s.accept(addr)
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(invitationWait):
		s.node.Expect(1)
		return nil
	}
}

// accept returns the rejoin for an invitation.
func (s *session) accept(addr string) error {
	s.cfg.Note("the run has continued without this host: joining it at %s", addr)
	return rejoin{fmt.Errorf("the run at %s has not admitted this host", addr), []string{addr}}
}

// awaitAdmission returns this launcher's first view.
func (s *session) awaitAdmission(ctx context.Context, deadline time.Time) (membership.View, error) {
	why := fmt.Sprintf("it has %d hosts already, or lacks a majority", s.cfg.Most)
	slow := time.AfterFunc(slowAdmission, func() { s.cfg.Note("waiting until the run admits this host: %s", why) })
	defer slow.Stop()

	late := fmt.Errorf("the run has not admitted this host within %v (join_timeout of -rdzv-conf): %s", s.cfg.JoinTimeout, why)
	ctx, cancel := context.WithDeadlineCause(ctx, deadline.Add(invitationWait), late)
	defer cancel()
	return s.node.Next(ctx, 0)
}

// An invitation asks the launcher at the endpoint to join a group.
type invitation struct {
	Group string
	Addr  string
}

// invite sends invitations until ctx ends.
func (s *session) invite(ctx context.Context, group string) {
	client, err := membership.ControlClient(s.cfg.Secret, s.cfg.groupName())
	if err != nil {
		panic(err) // the node has started with this secret
	}
	defer client.CloseIdleConnections()

	for range proc.Ticks(ctx, invitePause) {
		// A connection to a host without power must not delay the next attempt. An error is the usual case there.
		s.background.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, runs.AskTimeout)
			defer cancel()
			_ = post(ctx, client, s.cfg.Endpoint+"/invite", invitation{group, s.node.Addr()}, nil)
		})
	}
}

func (s *session) serveInvitation(w http.ResponseWriter, r *http.Request) {
	var in invitation
	err := decode(r.Body, &in)
	if err == nil {
		_, _, err = net.SplitHostPort(in.Addr)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	// A group is named after its founder.
	if s.isFounder && !strings.HasPrefix(in.Group, s.machine.self) {
		select {
		case s.invitations <- in.Addr:
		default:
		}
	}
}
