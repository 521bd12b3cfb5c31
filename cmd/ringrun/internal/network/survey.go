package network

import (
	"context"
	"crypto/rand"
	"slices"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/reach"
)

// Choose measures the paths to all Addresses of the hosts, and returns a choice for each host. The hosts are in the
// order of the ring. If the agent of one fails, the others go on without it. Nothing else may ask the agents meanwhile.
func Choose(ctx context.Context, hosts []Host) []Choice {
	s := &surveyor{hosts: hosts, survey: make(survey, len(hosts)), doors: make([]paths.Target, len(hosts))}
	rand.Read(s.token[:]) // never fails
	for i, h := range hosts {
		s.survey[i] = surveyed{name: h.Conn.Host.Name, inUse: h.InUse}
		for _, a := range h.Addresses {
			s.survey[i].candidates = append(s.survey[i].candidates, &candidate{Address: a})
		}
	}

	if len(hosts) > 1 {
		s.openDoors(ctx)
		s.dial(ctx)
		s.sendFullPackets(ctx)
		s.sendBulk(ctx)
		s.closeDoors()
	}
	return s.survey.choose()
}

// A surveyor fills in a survey by asking the hosts' agents.
type surveyor struct {
	hosts  []Host
	survey survey
	token  paths.Token
	doors  []paths.Target // the listener of each host; without addresses if it has none
}

// samples is how often the speed of an address is measured.
const samples = 3

// each calls f concurrently for the hosts whose agents have not failed, and records its errors.
func (s *surveyor) each(f func(host int, c *agent.Conn) error) {
	var asking sync.WaitGroup
	for i, h := range s.hosts {
		if s.survey[i].err == nil {
			asking.Go(func() { s.survey[i].err = f(i, h.Conn) })
		}
	}
	asking.Wait()
}

func (s *surveyor) openDoors(ctx context.Context) {
	s.each(func(i int, c *agent.Conn) error {
		if len(s.hosts[i].Addresses) == 0 {
			return nil
		}

		door := &s.doors[i]
		copy(door.Name[:], rand.Text()) // a reach.Trial has the name as a JSON string
		reply, err := c.AskPaths(ctx, paths.Request{Listen: &paths.Listen{Token: s.token, Name: door.Name, Port: s.hosts[i].Port}})
		if err != nil {
			return err
		}
		door.Port = reply.Port
		for _, a := range s.hosts[i].Addresses {
			door.Addresses = append(door.Addresses, a.IP)
		}
		return nil
	})
}

func (s *surveyor) closeDoors() {
	for _, h := range s.hosts {
		if len(h.Addresses) > 0 {
			h.Conn.Send(agent.Request{Paths: &paths.Request{Close: true}})
		}
	}
}

// dial has each host dial the addresses of all others.
func (s *surveyor) dial(ctx context.Context) {
	replies := make([]paths.Reply, len(s.hosts))
	s.each(func(i int, c *agent.Conn) (err error) {
		others := slices.Clone(s.doors)
		others[i].Addresses = nil
		replies[i], err = c.AskPaths(ctx, paths.Request{Try: &paths.Tries{Token: s.token, Targets: others}})
		return err
	})

	for from, reply := range replies {
		for to, results := range reply.Results {
			for a, result := range results {
				c := s.survey[to].candidates[a]
				c.paths = append(c.paths, path{Result: result, from: from})
			}
		}
	}
}

// sendFullPackets tests all paths to the hosts that were reached at several addresses. One sender would not do: only
// the switch between two racks may drop large packets.
func (s *surveyor) sendFullPackets(ctx context.Context) {
	trials := make([][]reach.Trial, len(s.hosts))
	tested := make([][]*path, len(s.hosts))
	for to, h := range s.survey {
		reached := slices.DeleteFunc(slices.Clone(h.candidates), func(c *candidate) bool { return c.reached() == 0 })
		if len(reached) < 2 {
			continue
		}
		for _, c := range reached {
			for i, p := range c.paths {
				if p.Reached {
					trials[p.from] = append(trials[p.from], s.trial(to, c))
					tested[p.from] = append(tested[p.from], &c.paths[i])
				}
			}
		}
	}

	s.each(func(from int, c *agent.Conn) error {
		results, err := c.Measure(ctx, trials[from]...)
		for i, m := range results {
			tested[from][i].source = m.Source
			tested[from][i].losesPackets = m.LosesPackets
		}
		return err
	})
}

// sendBulk samples the speed of the finalists of each host that has several. All hosts send at once, as in a ring, but
// each to one address at a time, since a VPN shares the cable of another network.
func (s *surveyor) sendBulk(ctx context.Context) {
	trials := make([][]reach.Trial, len(s.hosts))
	sampled := make([][]*candidate, len(s.hosts))
	for to, finalists := range s.survey.finalists() {
		if len(finalists) < 2 || finalists[0].working() == 0 {
			continue
		}
		for _, c := range finalists {
			t := s.trial(to, c)
			t.IsBulk = true
			from := predecessor(to, c.senders(path.works))
			trials[from] = append(trials[from], t)
			sampled[from] = append(sampled[from], c)
		}
	}

	// The addresses take turns, so that a busy moment does not spoil all samples of one.
	s.each(func(from int, conn *agent.Conn) error {
		for range samples {
			for i, c := range sampled[from] {
				results, err := conn.Measure(ctx, trials[from][i])
				if err != nil {
					return err
				}
				c.rates = append(c.rates, results[0].Rate)
				slices.Sort(c.rates)
			}
		}
		return nil
	})
}

func (s *surveyor) trial(host int, c *candidate) reach.Trial {
	door := s.doors[host]
	return reach.Trial{Addr: c.IP.String(), Target: reach.Target{Name: string(door.Name[:]), Port: door.Port, Token: s.token}}
}

// predecessor returns the one among the sorted senders that comes last before a host in the ring.
func predecessor(host int, senders []int) int {
	after, _ := slices.BinarySearch(senders, host)
	return senders[(after+len(senders)-1)%len(senders)]
}
