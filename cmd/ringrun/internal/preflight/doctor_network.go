package preflight

import (
	"context"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/network"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
)

// chooseAddresses finds the addresses that a run would use, by the launcher's measurement. The later stages check them.
func (x *checkup) chooseAddresses(ctx context.Context) {
	conns := x.conns()
	var measured []*host
	var all []network.Host
	hasChoice := false
	for _, h := range x.hosts {
		if h.agent != nil && h.allow(conns, x.network) {
			measured = append(measured, h)
			all = append(all, network.Host{Conn: h.agent, Addresses: h.allowed, Port: x.port})
			hasChoice = hasChoice || len(h.allowed) > 1
		}
	}

	switch {
	case len(conns) == 1 && x.network.Empty(): // as in a run, the agent picks the address
	case !hasChoice: // the later stages dial anyway
		for _, h := range measured {
			h.use = h.allowed[0].IP.String()
		}
	default:
		for i, choice := range network.Choose(ctx, all) {
			measured[i].adopt(choice)
		}
	}
}

// allow finds the addresses that -network allows, and reports whether there are any.
func (h *host) allow(conns []*agent.Conn, filter paths.Filter) bool {
	var err error
	if h.allowed, err = network.Allowed(h.agent, conns, filter); err == nil {
		return len(h.allowed) > 0
	}

	var own []string
	for _, a := range h.agent.Addresses {
		own = append(own, a.String())
	}
	h.findings = append(h.findings, doctor.Finding{Status: doctor.Fail, Host: h.Name, Check: "network",
		Found: "it has " + strings.Join(own, ", "), Cause: "none of the host's addresses matches -network",
		Remedy: "choose another -network, or give the host an address in that network"})
	return false
}

// adopt records the address that was chosen for the host.
func (h *host) adopt(choice network.Choice) {
	if choice.Err != nil {
		h.fail("agent", choice.Err)
		h.agent.Close()
		h.agent = nil
		return
	}

	h.use = choice.Address.IP.String()
	if !choice.IsReached() {
		return // the probes will find the cause
	}

	f := doctor.Finding{Status: doctor.OK, Host: h.Name, Check: "network", Found: "a run uses " + choice.String()}
	if lossy := choice.Lossy(); len(lossy) > 0 {
		f.Status = doctor.Warn
		f.Cause = "large packets are lost on the way to " + strings.Join(lossy, ", ") + ", so a run does not use that network"
		f.Remedy = "give the interfaces and the switches of that network the same MTU; ringrun doctor -network with that interface finds the size that passes"
	}
	h.findings = append(h.findings, f)
}
