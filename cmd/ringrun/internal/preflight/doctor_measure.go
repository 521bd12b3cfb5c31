package preflight

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
)

// The measurements of ringrun doctor: each host's clock and facts, and the network between each pair of hosts.

const (
	factsWait = 15 * time.Second // for a host's facts
	probeWait = 40 * time.Second // for the probes of all addresses of one host
	clockAsks = 9                // round trips to measure a clock
)

var errSlowAgent = errors.New("the agent there does not answer in time")

// askFacts reads each host's clock, opens its listener for probes, and collects its facts.
func (x *checkup) askFacts(ctx context.Context) {
	conns := x.conns()
	ctx, cancel := context.WithTimeoutCause(ctx, factsWait, errSlowAgent)
	defer cancel()
	x.each(func(h *host) error {
		if err := h.readClock(ctx); err != nil {
			return err
		}
		if err := x.open(ctx, h, conns); err != nil {
			return err
		}
		q := doctor.Query{Dirs: x.dirs}
		if !h.Local {
			q.Cache = x.cache
		}
		for _, other := range x.hosts {
			if other != h && !other.Local {
				q.Names = append(q.Names, other.Address())
			}
		}
		reply, err := h.ask(ctx, doctor.Request{Query: &q})
		if err == nil {
			busy := h.facts.PortBusy
			h.facts = *reply.Facts
			h.facts.PortBusy = busy
		}
		return err
	})
}

// readClock estimates the host's clock offset from the fastest of several round trips, as NTP does. The
// uncertainty is half of that round trip.
func (h *host) readClock(ctx context.Context) error {
	for range clockAsks {
		sent := time.Now()
		reply, err := h.ask(ctx, doctor.Request{})
		if err != nil {
			return err
		}
		half := time.Since(sent) / 2
		if h.clockError == 0 || half < h.clockError {
			h.clockError, h.ahead = half, reply.Now.Sub(sent.Round(0).Add(half)) // Round(0) drops the monotonic reading
		}
	}
	return nil
}

// open starts a host's listener for probes. It tries -port, which a firewall may be the only one to let through,
// and falls back to any port if that is taken. Only on the first host a run would fail then.
func (x *checkup) open(ctx context.Context, h *host, conns []*agent.Conn) error {
	o := doctor.Open{Name: h.Name, Token: x.token, Port: x.port, Reached: h.agent.Reached(conns), Toward: h.agent.Toward(conns)}
	reply, err := h.ask(ctx, doctor.Request{Open: &o})
	if err == nil && reply.Error != "" && o.Port != 0 {
		if h == x.hosts[0] {
			h.facts.PortBusy = reply.Error
		}
		o.Port = 0
		reply, err = h.ask(ctx, doctor.Request{Open: &o})
	}
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	h.port = reply.Port
	h.use = cmp.Or(h.use, reply.Use)
	return err
}

// probeAll probes all pairs of hosts in both directions, in rounds in which each host has at most one partner.
func (x *checkup) probeAll(ctx context.Context) {
	for _, round := range doctor.Rounds(len(x.hosts)) {
		var pairs sync.WaitGroup
		for _, pair := range round {
			pairs.Go(func() {
				x.probe(ctx, pair[0], pair[1])
				x.probe(ctx, pair[1], pair[0])
			})
		}
		pairs.Wait()
	}
	x.confirmSlowest(ctx)
}

// slowestSamples is how many samples of its speed a link gets if it is the slowest.
const slowestSamples = 3

// confirmSlowest probes the slowest link again, with no other pair at work, and keeps the best sample. A lost packet or a
// busy host makes a sample too low, and the least of many pairs is likely to be such a one. Where all links are about
// equally slow, each repetition finds another one, so their number is bounded.
func (x *checkup) confirmSlowest(ctx context.Context) {
	index := func(name string) int { return slices.IndexFunc(x.hosts, func(h *host) bool { return h.Name == name }) }
	repeated := map[[2]int]int{}

	for range 2 * len(x.hosts) {
		slowest := linksOf(x.pairs()).Slowest()
		from, to := index(slowest.From), index(slowest.To)
		if slowest.Bandwidth == 0 || repeated[[2]int{from, to}] == slowestSamples-1 {
			return
		}
		repeated[[2]int{from, to}]++

		ways := x.hosts[from].ways
		earlier := ways[to]
		x.probe(ctx, from, to)
		if len(ways[to]) == 0 || ways[to][0].Bandwidth < slowest.Bandwidth {
			ways[to] = earlier
		}
	}
}

func (x *checkup) probe(ctx context.Context, from, to int) {
	h, q := x.hosts[from], x.hosts[to]
	if h.agent == nil || q.agent == nil || q.port == 0 || len(q.allowed) == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, probeWait, errSlowAgent)
	defer cancel()
	reply, err := h.ask(ctx, doctor.Request{Target: &doctor.Target{Host: q.Name, Addrs: q.addrs(), Port: q.port, Token: x.token}})
	if err != nil {
		h.fail("agent", err)
		return
	}
	h.ways[to] = reply.Ways
}

// maxWays is how many addresses of a host are tried.
const maxWays = 8

// addrs returns the host's addresses to probe; the first is the one that peers would use.
func (h *host) addrs() []string {
	addrs := []string{h.use}
	for _, a := range h.allowed {
		if text := a.IP.String(); text != h.use && len(addrs) < maxWays {
			addrs = append(addrs, text)
		}
	}
	return addrs
}
