package launcher

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/paths"
	"github.com/ringrun/ringrun/membership/input"
)

// The choice of the addresses and ports at which workers listen. A host may have several addresses, not all
// reachable. So, before any worker starts, each agent opens a test listener and dials the addresses of all
// other hosts, and package paths picks the best address of each host from the results.

// findPaths runs that test for dialer.connect. A single host needs none, unless the user has named a -network.
func (x *dialer) findPaths(ctx context.Context) error {
	if len(x.conns) < 2 && x.opts.network.Empty() {
		return nil
	}
	var token paths.Token
	rand.Read(token[:]) // never fails
	hosts := make([]paths.Host, len(x.conns))
	targets, err := forAll(ctx, x.conns, func(ctx context.Context, i int, c *agent.Conn) (t paths.Target, err error) {
		hosts[i].Addresses, t, err = x.listen(ctx, c, x.conns, token)
		return t, err
	})
	if err == nil && len(hosts) > 1 {
		err = x.tryAll(ctx, token, hosts, targets)
	}
	for _, c := range x.conns {
		c.Send(agent.Request{Paths: &paths.Request{Close: true}})
	}
	if err != nil {
		return err
	}
	for i, at := range paths.Choose(hosts) {
		if at < 0 {
			return fmt.Errorf("no other host reaches host %s: %s; does a firewall let TCP through between the hosts?", x.conns[i].Host.Name, outcome(hosts[i]))
		}
		x.conns[i].At = hosts[i].Addresses[at]
		x.conns[i].Own = ownIP(hosts[i].Addresses)
		if missing := x.unreached(i, at, hosts[i]); missing != "" {
			x.out.Note("host %s cannot be reached from %s; ringrun doctor gives details", x.conns[i].Host.Name, missing)
		}
	}
	x.tellPaths()
	return nil
}

// chooseLateAddress chooses the address of a host that is added later, if the user has named a -network.
// Otherwise its agent uses the one that routes to the other hosts.
func (x *dialer) chooseLateAddress(ctx context.Context, c *agent.Conn) error {
	if x.opts.network.Empty() {
		return nil
	}
	var token paths.Token // no other host gets it
	rand.Read(token[:])
	good, _, err := x.listen(ctx, c, nil, token)
	c.Send(agent.Request{Paths: &paths.Request{Close: true}})
	if err == nil {
		c.At, c.Own = good[0], ownIP(good)
	}
	return err
}

// listen opens the test listener on a host, and returns the host's usable addresses.
func (x *dialer) listen(ctx context.Context, c *agent.Conn, all []*agent.Conn, token paths.Token) (good []paths.Address, t paths.Target, err error) {
	rand.Read(t.Name[:])
	listen := paths.Listen{Token: token, Name: t.Name}
	if len(all) > 1 { // other hosts will dial it
		listen.Port = x.opts.port
	}
	reply, err := c.AskPaths(ctx, paths.Request{Listen: &listen})
	if err != nil {
		return nil, t, err
	}
	t.Port = reply.Port
	good, err = x.usable(c, all, reply.Addresses)
	for _, a := range good {
		t.Addresses = append(t.Addresses, a.IP)
	}
	return good, t, err
}

// usable returns the addresses of a host that -network allows, including those of a router through which
// ssh has reached it.
func (x *dialer) usable(c *agent.Conn, all []*agent.Conn, own []paths.Address) ([]paths.Address, error) {
	known := slices.Clone(own)
	for _, s := range c.Reached(all) {
		ip, err := netip.ParseAddr(s)
		if err != nil || !ip.IsGlobalUnicast() {
			continue
		}
		ip = ip.Unmap()
		if i := slices.IndexFunc(known, func(a paths.Address) bool { return a.IP == ip }); i >= 0 {
			known[i].SSH = true
		} else if !c.Host.Local {
			known = append(known, paths.Address{IP: ip, SSH: true})
		}
	}
	if h, err := netip.ParseAddr(c.Host.Address()); err == nil && h.IsGlobalUnicast() &&
		!slices.ContainsFunc(known, func(a paths.Address) bool { return a.IP == h }) {
		known = append(known, paths.Address{IP: h, SSH: true})
	}
	var good []paths.Address
	for _, a := range known {
		if x.opts.network.Lets(a) {
			good = append(good, a)
		}
	}
	if len(good) == 0 {
		return nil, fmt.Errorf("host %s has no address that matches -network; it has %s", c.Host.Name, list(known))
	}
	return good, nil
}

// tryAll has each host dial the addresses of all others, and stores the results in the Tries of hosts.
func (x *dialer) tryAll(ctx context.Context, token paths.Token, hosts []paths.Host, targets []paths.Target) error {
	byHost, err := forAll(ctx, x.conns, func(ctx context.Context, i int, c *agent.Conn) ([][]paths.Result, error) {
		others := slices.Clone(targets)
		others[i].Addresses = nil // not its own
		reply, err := c.AskPaths(ctx, paths.Request{Try: &paths.Tries{Token: token, Targets: others}})
		if err == nil && len(reply.Results) != len(others) {
			err = fmt.Errorf("host %s: its agent has tried %d of %d hosts", c.Host.Name, len(reply.Results), len(others))
		}
		return reply.Results, err
	})
	for _, results := range byHost {
		for i := range min(len(results), len(hosts)) {
			hosts[i].Tries = append(hosts[i].Tries, results[i])
		}
	}
	return err
}

// unreached names the hosts that do not reach the chosen address of a host.
func (x *dialer) unreached(host, at int, h paths.Host) string {
	var names []string
	for who, results := range h.Tries {
		if who != host && (at >= len(results) || !results[at].Reached) {
			names = append(names, x.conns[who].Host.Name)
		}
	}
	return strings.Join(names, ", ")
}

// outcome lists why the attempts to reach a host have failed.
func outcome(h paths.Host) string {
	var parts []string
	for i, a := range h.Addresses {
		why := map[string]bool{}
		for _, results := range h.Tries {
			if i < len(results) && results[i].Why != "" && !why[results[i].Why] {
				why[results[i].Why] = true
				parts = append(parts, fmt.Sprintf("%s: %s", a, results[i].Why))
			}
		}
	}
	return strings.Join(parts, ", ")
}

// tellPaths prints the chosen addresses, naming each host by its first worker.
func (x *dialer) tellPaths() {
	const most = 6 // hosts that are named
	first := func(host int) int { return slices.Index(x.opts.place, host%len(x.conns)) }
	var parts []string
	for i, c := range x.conns {
		switch {
		case len(x.conns) == 1:
			parts = append(parts, fmt.Sprintf("the workers listen at %s", c.At))
		case len(x.conns) == 2:
			parts = append(parts, fmt.Sprintf("p%d reaches p%d at %s", first(i+1), first(i), c.At))
		case i == 0:
			parts = append(parts, fmt.Sprintf("p%d is reached at %s", first(i), c.At))
		case i < most:
			parts = append(parts, fmt.Sprintf("p%d at %s", first(i), c.At))
		case i == most:
			parts = append(parts, fmt.Sprintf("and so on for %d more hosts", len(x.conns)-i))
		}
	}
	x.out.Note("%s", strings.Join(parts, ", "))
}

func list(all []paths.Address) string {
	var parts []string
	for _, a := range all {
		parts = append(parts, a.String())
	}
	return strings.Join(parts, ", ")
}

// ownIP returns the first address that is on an interface of the host (not a router's), or 0.0.0.0.
func ownIP(all []paths.Address) string {
	for _, a := range all {
		if a.Iface != "" {
			return a.IP.String()
		}
	}
	return "0.0.0.0"
}

// An ownAddress holds RINGRUN_BIND and RINGRUN_ADVERTISE, with which the user says where workers on this
// host listen and how others reach them, for example through a router. A program reads the same variables
// when it has no launcher. Each further worker has the next port.
type ownAddress struct {
	bind      string // a host
	advertise string // a host
	outside   int    // the advertised port; 0: the one that is bound
}

// readAddress parses the two variables, unless a worker has started this ringrun: then they belong to that worker.
func (o *options) readAddress(getenv func(string) string) error {
	if getenv("RINGRUN_ID") != "" {
		return nil
	}
	port := o.port
	for _, v := range []struct {
		name string
		host *string
		port *int
	}{{"RINGRUN_BIND", &o.own.bind, &port}, {"RINGRUN_ADVERTISE", &o.own.advertise, &o.own.outside}} {
		text := input.Trim(getenv(v.name))
		host, number, err := net.SplitHostPort(text)
		if err != nil { // a host alone
			*v.host = text
			continue
		}
		n, err := strconv.ParseUint(number, 10, 16)
		if err != nil {
			return console.Usagef("%s=%s: port %q, expected a number up to 65535", v.name, text, number)
		}
		*v.host = host
		if *v.port == 0 {
			*v.port = int(n)
		}
	}
	if o.port = port; o.port == 0 {
		o.port = o.own.outside // a router usually forwards a port under the same number
	}
	return nil
}

// portOf returns the port for the worker with a local index: -port plus the index. It returns 0, any port,
// without -port, or if a later worker's port would collide with -ui or -metrics.
func (o *options) portOf(local int) int {
	port := o.port + local
	if o.port == 0 || port >= 1<<16 || local > 0 && (within(port, o.worker.UI, 1) || within(port, o.worker.Metrics, o.n)) {
		return 0
	}
	return port
}

// within reports whether port is among the n ports that start at the port of addr.
func within(port int, addr string, n int) bool {
	_, text, _ := net.SplitHostPort(addr)
	first, err := strconv.Atoi(text)
	return err == nil && port >= first && port < first+n
}

// address sets the addresses that a worker binds and advertises.
func (o *options) address(w *worker, s *agent.Start) {
	s.Bind, s.Advertise = w.conn.Bind()
	if !w.conn.IsOrigin {
		return
	}
	if o.own.bind != "" {
		s.Bind = o.own.bind
	}
	if o.own.advertise != "" {
		s.Advertise = o.own.advertise
		if o.own.outside != 0 {
			s.Advertise = net.JoinHostPort(o.own.advertise, strconv.Itoa(o.own.outside+w.slot.local))
		}
	}
}
