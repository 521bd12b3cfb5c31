package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/membership/first"
	"github.com/ringrun/ringrun/membership/handshake"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
)

// Finding the group at startup. Start dials the join addresses of the Config concurrently, with
// retries and backoff, and enters the gossip through the first peer that is in a group. If none is,
// the error explains what happened at each address. Getting into a view comes later (admission.go).

// Find looks for a run that has gone on without this host, and returns the address of one of its members,
// for Config.Join. It asks at the addresses of cfg.Join, which may be none, and listens at cfg.Bind
// meanwhile: members that cannot be dialed keep calling where their last relay was. When ctx ends first,
// Find returns "" and no error. The port is free again when it returns.
//
// dead, which may be empty, are the IDs of members that have ended on this host, and view is the number of
// the last view that any of them has known. The caller must be sure of both. Members that wait in that view,
// because the dead might have gone on without them, then go on.
func Find(ctx context.Context, cfg Config, view uint64, dead []string) (addr string, err error) {
	cfg = cfg.withDefaults()
	cfg.Found, cfg.deaths = true, relay.Deaths{View: view, Dead: dead} // with Found, Join may be empty
	if err := cfg.validate(); err != nil {
		return "", err
	}
	p, err := listen(cfg)
	if err != nil {
		return "", err
	}
	defer p.Shutdown()
	ways := []func(context.Context) (string, error){func(ctx context.Context) (string, error) {
		for sleep(ctx, firstPause) {
			if all := p.relay.Callers(); len(all) > 0 {
				return all[0], nil
			}
		}
		return "", ctx.Err()
	}}
	for _, addr := range cfg.Join {
		ways = append(ways, func(ctx context.Context) (string, error) {
			for {
				at, err := (&gossip{port: p}).locate(ctx, addr)
				if err == nil || !sleep(ctx, lastPause) {
					return at, err
				}
			}
		})
	}
	addr, _ = first.Race[string]{}.Run(ctx, ways...)
	return addr, nil
}

// Identify is for package elastic: it asks the peer at an address for the name of its run, which needs no secret. id is
// the peer's ID if it has the name and the secret of this node's run, and otherwise "".
func (n *Node) Identify(ctx context.Context, addr string) (run, id string, err error) {
	w, _, err := n.gossip.port.relay.Ask(ctx, addr)
	if err == nil {
		return n.cfg.Run, w.ID, nil
	}
	if refusal, ok := errors.AsType[*handshake.Refusal](err); ok {
		return refusal.Text, "", nil
	}
	return "", "", err
}

// join enters the gossip of an existing group, or reports that this peer founds the group. It also tries
// the members that call at this peer's port.
func (g *gossip) join(ctx context.Context, cfg Config) (founded bool, err error) {
	if cfg.meets() {
		return cfg.meeting.attend(ctx, g, cfg.StartTimeout)
	}
	if cfg.Found {
		return g.foundOrJoin(ctx, cfg)
	}
	ctx, cancel := context.WithTimeout(ctx, max(cfg.JoinTimeout, cfg.JoinWait))
	defer cancel()
	var asked []string // the addresses of the last complete attempt
	var last []error   // their errors
	start, pause := time.Now(), firstPause
	for {
		left := max(retryTime, cfg.JoinWait) - time.Since(start)
		addrs := cfg.joinAddrs()
		for _, at := range g.port.relay.Callers() {
			if !slices.Contains(addrs, at) {
				addrs = append(addrs, at)
			}
		}
		errs := g.tryAll(ctx, addrs, min(askTimeout, max(left, foundTimeout)))
		if errs == nil {
			return false, nil
		}
		if last == nil || ctx.Err() == nil {
			last, asked = errs, addrs
		}
		if !cfg.memberIsSlow(last) && giveUp(last, time.Since(start)+pause, cfg.JoinWait) || !sleep(ctx, pause) {
			return false, joinError(cfg.Run, asked, last)
		}
		pause = min(2*pause, lastPause)
	}
}

const (
	// retryTime is how long a joiner retries an address that does not answer: the founder may
	// start a little later. Plus foundTimeout, it stays below the promised 10 s.
	retryTime = 8 * time.Second
	// hangTime is the same for an address that closes the connection.
	hangTime = 2 * time.Second
	// askTimeout bounds one attempt.
	askTimeout = 3 * time.Second
	// foundTimeout bounds a founder's check for an existing group, and a joiner's last attempt.
	foundTimeout = 1500 * time.Millisecond

	firstPause = 100 * time.Millisecond
	lastPause  = time.Second
)

var errAlone = errors.New("it is running but is in no group itself yet: has any peer started a group?")

// foundOrJoin founds a group unless a peer of the join list is in one. Peers of other runs are
// ignored, since they may have taken over the old ports. A peer of this run with another secret is
// an error: founding would split the run.
func (g *gossip) foundOrJoin(ctx context.Context, cfg Config) (founded bool, err error) {
	addrs := cfg.joinAddrs()
	if len(addrs) == 0 {
		return true, nil
	}
	errs := g.tryAll(ctx, addrs, foundTimeout)
	if errs == nil {
		return false, nil
	}
	for i, err := range errs {
		if m := (*hello.MismatchError)(nil); errors.As(err, &m) && m.Ours {
			return false, fmt.Errorf("membership: start a group or join %s: %w", addrs[i], err)
		}
		g.log.Info("gossip: no group there", zap.String("addr", addrs[i]), zap.Error(err))
	}
	return true, nil
}

// giveUp reports whether to stop retrying, given the last error of each address and the total time
// waited by the next attempt. With a Config.JoinWait (wait), hosts may not exist yet, so an unknown
// name is retried too.
func giveUp(errs []error, waited, wait time.Duration) bool {
	for _, err := range errs {
		limit := retryTime
		if hungUp(err) {
			limit = hangTime
		}
		unknown := wait > 0 && unknownName(err)
		if errors.Is(err, errAlone) || (!permanent(err) || unknown) && waited < max(limit, wait) {
			return false
		}
	}
	return true
}

// memberIsSlow reports whether an address accepts connections but does not answer, as when many
// peers start on one host. It requires a launcher's JoinFile: else that may be another program.
func (c Config) memberIsSlow(errs []error) bool {
	return c.JoinFile != "" && slices.ContainsFunc(errs, func(err error) bool { return errors.Is(err, hello.ErrMute) })
}

// permanent reports whether a retry would give the same error.
func permanent(err error) bool {
	return errors.Is(err, handshake.ErrStranger) || errors.As(err, new(*hello.MismatchError)) || unknownName(err)
}

// unknownName reports whether err is a DNS "no such host" error.
func unknownName(err error) bool {
	dns, ok := errors.AsType[*net.DNSError](err)
	return ok && dns.IsNotFound
}

// silent reports whether an error means that nobody was there.
func silent(err error) bool {
	return !permanent(err) && !errors.Is(err, errAlone) && !hungUp(err)
}

func hungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
}

// maxAsked is how many addresses are asked at a time.
const maxAsked = 16

// tryAll asks all addresses, many at once and in any order, and joins through the
// first that is in a group. It returns nil, or one error for each address.
func (g *gossip) tryAll(joining context.Context, addrs []string, timeout time.Duration) []error {
	ctx, cancel := context.WithTimeout(joining, timeout)
	defer cancel()
	room := make(chan struct{}, maxAsked)
	turn := make(chan struct{}, 1) // full during joinAt; a mutex would stop the virtual clock of tests
	joined := false
	errs := make([]error, len(addrs))
	ways := make([]func(context.Context) (struct{}, error), len(addrs))
	for way, i := range rand.Perm(len(addrs)) {
		ways[way] = func(ctx context.Context) (_ struct{}, err error) {
			defer func() { errs[i] = err }()
			select {
			case room <- struct{}{}:
			case <-ctx.Done():
				return struct{}{}, ctx.Err()
			}
			at, err := g.locate(ctx, addrs[i])
			<-room
			if err != nil {
				return struct{}{}, err
			}
			turn <- struct{}{}
			defer func() { <-turn }()
			if !joined {
				err = g.joinAt(joining, at)
				joined = err == nil
			}
			return struct{}{}, err
		}
	}
	if _, failed := (first.Race[struct{}]{}).Run(ctx, ways...); failed == nil {
		return nil
	}
	return errs
}

// joinAt joins memberlist through the member at an IP address. It unwraps memberlist's list of
// errors, which has one entry here.
func (g *gossip) joinAt(ctx context.Context, at string) error {
	if g.list == nil {
		if err := g.port.relay.Locate(ctx, at); err != nil {
			return err
		}
	}
	if err := g.open(); err != nil {
		return err
	}
	_, err := g.list.Join([]string{at})
	if one := errors.Unwrap(err); one != nil {
		return one
	}
	return err
}

// locate resolves addr, and returns the first IP address at which a member of our group answers.
func (g *gossip) locate(ctx context.Context, addr string) (string, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", err
	}
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return "", err
	}
	for _, ip := range ips {
		at := net.JoinHostPort(ip, port)
		if err = g.isMember(ctx, at); err == nil {
			return at, nil
		}
	}
	return "", err
}

// isMember returns nil if the peer at the address is in our group and can be joined.
func (g *gossip) isMember(ctx context.Context, at string) error {
	w, sameHost, err := g.port.relay.Ask(ctx, at)
	self := g.port.self
	switch {
	case err != nil:
		return err
	case self.Is(w):
		return &hello.MismatchError{Text: "it is this peer itself"}
	case w.ID == self.ID:
		return &hello.MismatchError{Ours: true, Text: fmt.Sprintf(
			"it has the ID %q too: each start of a peer needs an ID of its own (RINGRUN_ID)", w.ID)}
	case w.Earlier != self.Earlier():
		return otherTraining(self.Earlier(), w.Earlier)
	case !w.Grouped:
		return errAlone
	case !sameHost && g.port.relay.Listens.Addr().IsLoopback():
		return &hello.MismatchError{Text: fmt.Sprintf(
			"it is on another host, which cannot reach this peer at %s: bind or advertise an address of this host's network", g.addr())}
	}
	return nil
}

// joinError builds one error from the errors of all join addresses.
func joinError(run string, addrs []string, errs []error) error {
	lines := make([]string, len(errs))
	nobody := true
	for i, err := range errs {
		lines[i] = addrs[i] + ": " + explain(err)
		nobody = nobody && silent(err)
	}
	what := "cannot join run " + fmt.Sprintf("%q", run)
	if nobody {
		what = "nobody answers"
	}
	return &joinFailure{text: "membership: " + what + " at " + strings.Join(lines, "; "), errs: errs}
}

// A joinFailure is an error with a text for users that still wraps its causes.
type joinFailure struct {
	text string
	errs []error
}

func (e *joinFailure) Error() string   { return e.text }
func (e *joinFailure) Unwrap() []error { return e.errs }

// explain turns common network errors into advice for the user.
func explain(err error) string {
	var dns *net.DNSError
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "no process listens there: is the address right, and that peer still running?"
	case errors.As(err, &dns):
		return fmt.Sprintf("the name %q cannot be resolved: %s", dns.Name, dns.Err)
	case errors.Is(err, hello.ErrMute):
		return hello.ErrMute.Error() + ": is that a ringrun peer's address? If so, check that the peer is not suspended"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return "no answer: check that the host is up, the port is open in its firewall, and the peer is not suspended"
	case hungUp(err):
		return "it hung up without answering: is that a ringrun peer's address?"
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return "the host cannot be reached from here"
	}
	return err.Error()
}

// sleep waits for d, and returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// maxListed bounds what is taken from Config.JoinFile: one living member is enough.
const maxListed = 64

// joinAddrs returns Config.Join followed by the current contents of JoinFile. It skips invalid
// lines, such as half-written ones.
func (c Config) joinAddrs() []string {
	all := slices.Clone(c.Join)
	if c.JoinFile == "" {
		return all
	}
	text := slowFileOf(c.JoinFile).read(joinFileWait)
	for line := range strings.Lines(string(text)) {
		if addr := strings.TrimSpace(line); len(all) < len(c.Join)+maxListed && checkHostPort(addr) == nil && !slices.Contains(all, addr) {
			all = append(all, addr)
		}
	}
	return all
}
