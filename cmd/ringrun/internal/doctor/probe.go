package doctor

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
)

// Probe dials all addresses of another host's echo server concurrently, and measures the first: UDP, MTU,
// round trip and bandwidth. On a bad path that takes up to half a minute. A Servant calls it, and JudgePair judges the result.
func Probe(ctx context.Context, t Target) []Way {
	ways := make([]Way, len(t.Addrs))
	var trying sync.WaitGroup
	for i, addr := range t.Addrs {
		trying.Go(func() { ways[i] = tryWay(ctx, addr, t) })
	}
	trying.Wait()
	if len(ways) > 0 && ways[0].TCP == Reached {
		ways[0].measure(ctx, t)
	}
	return ways
}

const (
	dialTime = 2 * time.Second        // for a connection
	pingTime = time.Second            // for all round trips
	bulkTime = 300 * time.Millisecond // to send as much as possible
	slowBulk = time.Second            // the same, if nothing has arrived in bulkTime
	pings    = 30
)

// A Target identifies the echo server of a host.
type Target struct {
	Host  string   `json:"host"` // the name that the server must answer with
	Addrs []string `json:"addrs"`
	Port  int      `json:"port"`
	Token Token    `json:"token"`
}

// A Verdict is the outcome of an attempt to reach an address.
type Verdict string

const (
	Reached     = Verdict(reach.Reached)
	Refused     = Verdict(reach.Refused)     // the connection was rejected
	Silent      = Verdict(reach.Silent)      // no answer came
	Unreachable = Verdict(reach.Unreachable) // this host or a router has no route
	Prohibited  = Verdict(reach.Prohibited)  // by a firewall on this host, or on a router
	Stranger    = Verdict(reach.Answered)    // another host answered
	Unknown     = Verdict(reach.Unknown)
)

// A Way is the result of probing one address.
type Way struct {
	Addr string  `json:"addr"`
	From string  `json:"from,omitempty"` // the local address of the connection
	TCP  Verdict `json:"tcp"`
	Said string  `json:"said,omitempty"` // the error message, if not reached
	Who  string  `json:"who,omitempty"`  // the host that answered instead

	// Set only for the first way of a probe, if it was reached.
	UDP       Verdict       `json:"udp,omitempty"`
	RTT       time.Duration `json:"rtt_ns,omitempty"`    // median, over TCP
	Bandwidth float64       `json:"bandwidth,omitempty"` // bytes/s
	Stalled   bool          `json:"stalled,omitempty"`   // the bandwidth test got no reply
	MTU       MTU           `json:"mtu"`
}

func tryWay(ctx context.Context, addr string, t Target) Way {
	w := Way{Addr: addr}
	c, err := t.dial(ctx, addr, reach.Ping)
	if err != nil {
		w.TCP, w.Said = verdict(err), err.Error()
		var s *reach.Stranger
		if errors.As(err, &s) {
			w.Who = s.Name
		}
		return w
	}
	defer c.Close()
	w.TCP = Reached
	w.From, _, _ = net.SplitHostPort(c.LocalAddr().String())
	return w
}

func verdict(err error) Verdict { return Verdict(reach.Judge(err)) }

func (t Target) dial(ctx context.Context, addr string, kind byte) (*net.TCPConn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	return reach.Dial(ctx, addr, reach.Target{Name: t.Host, Port: t.Port, Token: reach.Token(t.Token)}, kind)
}

// measure fills in UDP, MTU, RTT and bandwidth for an address that TCP has reached.
func (w *Way) measure(ctx context.Context, t Target) {
	w.UDP = tryUDP(ctx, w.Addr, t)
	if w.UDP == Reached {
		w.MTU = findMTU(ctx, w.Addr, t)
	}
	w.RTT = t.ping(ctx, w.Addr)

	w.Bandwidth = t.bulk(ctx, w.Addr, bulkTime)
	if w.Bandwidth == 0 && !w.MTU.losesPackets() {
		w.Bandwidth = t.bulk(ctx, w.Addr, slowBulk)
	}
	w.Stalled = w.Bandwidth == 0
}

// ping returns the median round-trip time, or 0 if no round trip succeeded.
func (t Target) ping(ctx context.Context, addr string) time.Duration {
	c, err := t.dial(ctx, addr, reach.Ping)
	if err != nil {
		return 0
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(pingTime))
	var took []time.Duration
	buf := make([]byte, 64)
	for begin := time.Now(); len(took) < pings && time.Since(begin) < pingTime/2; {
		sent := time.Now()
		if _, err = c.Write(buf); err == nil {
			_, err = io.ReadFull(c, buf)
		}
		if err != nil {
			break
		}
		took = append(took, time.Since(sent))
	}
	if len(took) == 0 {
		return 0
	}
	slices.Sort(took)
	return took[len(took)/2]
}

// bulk sends data for a time span, and returns the bytes per second received, or 0 after a failure.
func (t Target) bulk(ctx context.Context, addr string, span time.Duration) float64 {
	c, err := t.dial(ctx, addr, reach.Bulk)
	if err != nil {
		return 0
	}
	return reach.SendBulk(c, span, math.MaxInt64)
}
