package launcher

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/network"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"golang.org/x/sync/errgroup"
)

// A dialer copies the program to the hosts and starts an agent (the process that starts a host's workers) on
// each. runJob calls connect, so that all hosts are ready before the first worker starts; the job calls
// lateHost for a host that is added later or has lost its agent.
type dialer struct {
	opts      *options
	out       *console.Printer
	installer *remote.Installer
	conns     []*agent.Conn // one for each of the initial hosts

	unreachable []string // the initial hosts that dialAll has failed to reach
}

// newDialer returns a dialer that installs the run's version of the program.
func newDialer(o *options, installer *remote.Installer) *dialer {
	installer.Sources = &o.code.sources
	installer.ExpectsHosts = o.hostsFrom != "" || o.roster != nil
	return &dialer{opts: o, out: installer.Out, installer: installer}
}

// connect makes all hosts ready for a new job, unless the command finds an earlier job to follow. That is possible even
// if some of the hosts are lost.
func (x *dialer) connect(ctx context.Context, earlier *attachment) (hasEarlier bool, err error) {
	defer func() {
		if hasEarlier || err != nil {
			x.close()
		}
	}()

	dialErr := x.dialAll(ctx)
	if dialErr != nil {
		x.close()
	}
	earlier.unreachable = x.unreachable
	if hasEarlier, err = earlier.findEarlier(ctx, x.opts, x.conns); hasEarlier || err != nil {
		return hasEarlier, err
	}

	err = dialErr
	if err == nil {
		err = x.checkCapacity()
	}
	if err == nil && x.opts.detach {
		err = checkOutliveLogins(x.conns)
	}
	if err == nil {
		shareDifference(x.conns)
		err = x.chooseAddresses(ctx)
	}
	if err != nil {
		return false, pointToDoctor(err, x.opts.hosts)
	}
	return false, nil
}

func (x *dialer) close() {
	for _, c := range x.conns {
		if c != nil {
			c.Close()
		}
	}
	x.conns = nil
}

// dialAll builds the program and starts an agent on every host. It contacts all hosts before it builds,
// so that an unreachable one is reported at once.
func (x *dialer) dialAll(ctx context.Context) error {
	remotes, err := x.reachAll(ctx)
	defer func() {
		if x.conns == nil { // otherwise dial has taken them over
			for _, r := range remotes {
				r.Close()
			}
		}
	}()
	if err != nil {
		return err
	}

	for _, r := range remotes {
		if _, err := x.installer.Build(ctx, r); err != nil {
			return err
		}
	}
	x.conns, err = forAll(ctx, remotes, func(ctx context.Context, _ int, r *remote.Remote) (*agent.Conn, error) {
		return x.dial(ctx, r)
	})
	return err
}

// reachAll contacts the initial hosts. After an error, some of the results are nil.
func (x *dialer) reachAll(ctx context.Context) ([]*remote.Remote, error) {
	var mu sync.Mutex // guards x.unreachable
	return forAll(ctx, x.opts.hosts, func(ctx context.Context, _ int, h hosts.Host) (*remote.Remote, error) {
		r, err := x.installer.Reach(ctx, h)
		if err != nil && ctx.Err() == nil {
			mu.Lock()
			defer mu.Unlock()
			x.unreachable = append(x.unreachable, h.Name)
		}
		return r, err
	})
}

// dial installs the program on a host, and starts an agent there.
func (x *dialer) dial(ctx context.Context, r *remote.Remote) (*agent.Conn, error) {
	c, err := agent.Dial(ctx, x.installer, r, x.opts.lease)
	if err == nil {
		c.Data.ProgramSum = x.installer.ProgramSum(ctx, r)
	}
	return c, err
}

// forAll calls f for all items concurrently, and returns the results. The first error cancels the other calls.
func forAll[T, R any](ctx context.Context, items []T, f func(context.Context, int, T) (R, error)) ([]R, error) {
	results := make([]R, len(items))
	calls, ctx := errgroup.WithContext(ctx)
	for i, item := range items {
		calls.Go(func() (err error) {
			results[i], err = f(ctx, i, item)
			return err
		})
	}
	return results, calls.Wait()
}

// lateHost starts an agent on a host while the job runs. It refuses a host that -network leaves no address.
func (x *dialer) lateHost(ctx context.Context, h hosts.Host) (*agent.Conn, error) {
	r, err := x.installer.Reach(ctx, h)
	if err != nil {
		return nil, err
	}
	c, err := x.dial(ctx, r)
	if err != nil {
		return nil, err
	}
	if _, err := network.Allowed(c, nil, x.opts.network); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// checkCapacity returns an error if a host lacks the resources for its workers, and warns if they far
// outnumber its processors.
func (x *dialer) checkCapacity() error {
	peers := x.opts.n
	if x.opts.step != nil {
		peers = x.opts.step.Size
	}
	perHost := make([]int, len(x.conns))
	for _, host := range x.opts.place {
		perHost[host]++
	}
	var full []string
	for i, c := range x.conns {
		workers := perHost[i]
		if why := c.Capacity.Lacks(workers, peers); why != "" {
			return fmt.Errorf("%s on host %s: %s", console.Count(workers, "worker"), c.Host.Name, why)
		}
		if n := c.Capacity.Processors; n > 0 && workers > crowded*n {
			full = append(full, fmt.Sprintf("%s share %s of host %s", console.Count(workers, "worker"), console.Count(n, "CPU"), c.Host.Name))
		}
	}
	x.tellFewLanes(peers)
	if len(full) > 0 {
		x.out.Note("%s: they compete for CPU time, so they start slowly and train no faster than fewer workers would", strings.Join(full, "; "))
	}
	return nil
}

// crowded is the number of workers per processor above which the user is warned.
const crowded = 8
