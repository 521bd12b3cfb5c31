package paths

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
)

// The connectivity test. The launcher sends Requests to the Servant in each host's
// agent: first to open a Door (a test listener), then to Try the doors of all other hosts at all their addresses.

// Try dials all addresses of all targets concurrently, and returns the results by target and address. It waits
// up to 2.5 s for a target, but only 250 ms more once one of its addresses has answered.
func Try(ctx context.Context, token Token, targets []Target) [][]Result {
	all := make([][]Result, len(targets))
	var trying sync.WaitGroup
	for i, t := range targets {
		trying.Go(func() { all[i] = t.try(ctx, token) })
	}
	trying.Wait()
	return all
}

const (
	tryTime  = 2500 * time.Millisecond // allows for retransmitting a lost SYN after one second
	lateTime = 250 * time.Millisecond  // for the other addresses when one has answered
)

// A Result is the outcome of dialing one address.
type Result struct {
	Reached bool   `json:"reached,omitempty"`
	Why     string `json:"why,omitempty"` // if it was not reached
}

// A Target is the Door of a host, with the addresses at which to dial it.
type Target struct {
	Name      Token        `json:"name"` // the reply that identifies the right host
	Port      int          `json:"port"`
	Addresses []netip.Addr `json:"addresses"`
}

// A Door is a listener: until it is closed, it answers dialers that know the token with a name.
type Door struct {
	Port     int
	listener *reach.Listener
}

// Open opens a Door on a free port, on all addresses of this host.
func Open(token, name Token) (*Door, error) { return open(token, name, 0) }

// open is Open on a given port, or on a free one if that is taken.
func open(token, name Token, port int) (*Door, error) {
	l, err := reach.Listen("", port, reach.Token(token), string(name[:]), reach.Serve)
	if err != nil && port != 0 {
		return Open(token, name)
	}
	if err != nil {
		return nil, err
	}
	return &Door{Port: l.Addr().Port, listener: l}, nil
}

// Close closes the door. It does nothing for a nil door.
func (d *Door) Close() {
	if d != nil {
		d.listener.Close()
	}
}

func (t Target) try(ctx context.Context, token Token) []Result {
	ctx, cancel := context.WithTimeout(ctx, tryTime)
	defer cancel()
	results := make([]Result, len(t.Addresses))
	var trying sync.WaitGroup
	for i, ip := range t.Addresses {
		trying.Go(func() {
			c, err := reach.Dial(ctx, ip.String(), reach.Target{Name: string(t.Name[:]), Port: t.Port, Token: reach.Token(token)}, reach.Ping)
			if err != nil {
				results[i].Why = why(err)
				return
			}
			c.Close()
			results[i].Reached = true
			time.AfterFunc(lateTime, cancel)
		})
	}
	trying.Wait()
	return results
}

// why describes a dial error for the user.
func why(err error) string {
	switch reach.Judge(err) {
	case reach.Refused:
		return "refused"
	case reach.Unreachable:
		return "no route"
	case reach.Answered:
		return "another host answers"
	case reach.Silent:
		return "no answer"
	}
	return err.Error()
}

// A Request is what a launcher asks of a host; one of its fields is set.
type Request struct {
	Listen *Listen `json:"listen,omitempty"` // answered with addresses and a port
	Try    *Tries  `json:"try,omitempty"`    // answered with results
	Close  bool    `json:"close,omitempty"`  // answered with nothing
}

// Listen asks a host to open its Door.
type Listen struct {
	Token Token `json:"token"`
	Name  Token `json:"name"`
	Port  int   `json:"port,omitempty"` // the one that a firewall lets through; 0: any
}

// Tries ask a host to dial the Doors of others.
type Tries struct {
	Token   Token    `json:"token"`
	Targets []Target `json:"targets"`
}

// A Reply answers a request.
type Reply struct {
	Addresses []Address  `json:"addresses,omitempty"`
	Port      int        `json:"port,omitempty"`
	Results   [][]Result `json:"results,omitempty"` // by target and address
	Error     string     `json:"error,omitempty"`
}

// A Servant serves the requests on one host. It is not safe for concurrent use.
type Servant struct{ door *Door }

// Serve answers a Listen or Try request. For a Close request, call Close instead.
func (s *Servant) Serve(ctx context.Context, r Request) (reply Reply) {
	var err error
	switch {
	case r.Listen != nil:
		s.Close()
		if s.door, err = open(r.Listen.Token, r.Listen.Name, r.Listen.Port); err == nil {
			reply.Port = s.door.Port
			reply.Addresses, err = Own()
		}
	case r.Try != nil:
		reply.Results = Try(ctx, r.Try.Token, r.Try.Targets)
	}
	if err != nil {
		reply.Error = err.Error()
	}
	return reply
}

// Close closes the door, if there is one.
func (s *Servant) Close() {
	s.door.Close()
	s.door = nil
}
