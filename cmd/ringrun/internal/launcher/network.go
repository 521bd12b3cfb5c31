package launcher

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/network"
	"github.com/ringrun/ringrun/membership/input"
)

// The addresses and ports at which workers listen. Package network chooses the address of each host by a measurement,
// before any worker starts. network_late.go does the same for a host that is added later.

// chooseAddresses chooses for dialer.connect. A single host needs no address, unless the user has named a -network.
func (x *dialer) chooseAddresses(ctx context.Context) error {
	if len(x.conns) < 2 && x.opts.network.Empty() {
		return nil
	}

	var all []network.Host
	for _, c := range x.conns {
		allowed, err := network.Allowed(c, x.conns, x.opts.network)
		if err != nil {
			return err
		}
		if len(allowed) == 0 {
			return fmt.Errorf("host %s cannot list its addresses", c.Host.Name)
		}
		all = append(all, network.Host{Conn: c, Addresses: allowed, Port: x.opts.port})
	}

	choices := network.Choose(ctx, all)
	for _, choice := range choices {
		if choice.Err != nil {
			return choice.Err
		}
	}
	for i, choice := range choices {
		if len(choices) > 1 && !choice.IsReached() {
			return fmt.Errorf("no other host reaches host %s: %s; does a firewall let TCP through between the hosts?", choice.Host, choice.Failures())
		}
		x.conns[i].Use(choice.Address, all[i].Addresses)
	}
	tellFaults(x.out, choices...)
	x.tellAddresses(choices)
	return nil
}

// tellFaults prints the faults that the measurement has found in the network.
func tellFaults(out *console.Printer, choices ...network.Choice) {
	var lossy []string
	for _, choice := range choices {
		lossy = append(lossy, choice.Lossy()...)
		if names := choice.Unreached(); names != "" {
			out.Note("host %s cannot be reached from %s; ringrun doctor gives details", choice.Host, names)
		}
		if names := choice.Losing(); names != "" {
			out.Note("large packets are lost between %s and host %s, which has no better address than %s; ringrun doctor finds the MTU",
				names, choice.Host, choice.Address)
		}
	}
	if len(lossy) > 0 {
		out.Note("not using %s: large packets are lost there; is the MTU of the interfaces larger than that of a switch or tunnel?", console.Few(lossy))
	}
}

// filesPerLane counts three descriptors for a lane on each of the four links over which a peer usually exchanges gradients.
const filesPerLane = 3 * 4

// tellFewLanes warns if a host may not open all lanes that -lanes asks for. Peers open them only while half of their
// descriptors are free.
func (x *dialer) tellFewLanes(peers int) {
	lanes := x.opts.worker.Lanes
	if lanes < 2 {
		return
	}

	need := 2 * (doctor.FilesFor(peers) + uint64(filesPerLane*(lanes-1)))
	for _, c := range x.conns {
		if limit := c.Capacity.Files; limit > 0 && limit < need {
			x.out.Note("a process on host %s may open only %d files, so links may get fewer than %d lanes: raise the hard limit (ulimit -Hn) to %d",
				c.Host.Name, limit, lanes, need)
			return
		}
	}
}

// tellAddresses prints the chosen addresses, naming each host by its first worker.
func (x *dialer) tellAddresses(choices []network.Choice) {
	const most = 6 // hosts that are named
	first := func(host int) int { return slices.Index(x.opts.place, host%len(choices)) }
	var parts []string
	for i, choice := range choices {
		switch {
		case len(choices) == 1:
			parts = append(parts, fmt.Sprintf("the workers listen at %s", choice))
		case len(choices) == 2:
			parts = append(parts, fmt.Sprintf("p%d reaches p%d at %s", first(i+1), first(i), choice))
		case i == 0:
			parts = append(parts, fmt.Sprintf("p%d is reached at %s", first(i), choice))
		case i < most:
			parts = append(parts, fmt.Sprintf("p%d at %s", first(i), choice))
		case i == most:
			parts = append(parts, fmt.Sprintf("and so on for %d more hosts", len(choices)-i))
		}
	}
	x.out.Note("%s", strings.Join(parts, ", "))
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
func (p *placement) address(w *worker, s *agent.Start) {
	s.Bind, s.Advertise = w.conn.Bind()
	if !w.conn.IsOrigin {
		return
	}
	if p.own.bind != "" {
		s.Bind = p.own.bind
	}
	if p.own.advertise != "" {
		s.Advertise = p.own.advertise
		if p.own.outside != 0 {
			s.Advertise = net.JoinHostPort(p.own.advertise, strconv.Itoa(p.own.outside+w.slot.local))
		}
	}
}
