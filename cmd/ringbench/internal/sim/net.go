package sim

import (
	"math"
	"slices"
	"time"
)

// A Net carries messages between the peers of a Cluster. A message is a flow through the links of its two peers, and
// of their sites if these differ. Flows share links with max-min fairness, as TCP connections tend to, and messages
// between the same two peers follow each other. There are no packets, so nothing is lost and no window limits a flow.
type Net struct {
	Clock
	*Cluster
	Sent float64 // bytes, by all peers

	links   []link // up and down, of each peer and then of each site
	conns   map[[2]int]*conn
	changed []*link // their flows have changed at this instant
	round   int     // counts the calls of reshare
}

type link struct {
	capacity float64 // bytes per second
	conns    []*conn // that are sending

	round int     // the last one that has seen this link
	free  float64 // capacity that share has not given out yet
	open  int     // conns that have no rate yet
}

// A conn is the connection from one peer to another.
type conn struct {
	links   []*link
	latency time.Duration
	queue   []message // the first one is flowing

	rate       float64
	since, end time.Duration // when the rate was set; when the first message will have left at that rate
	round      int
}

type message struct {
	left    float64 // bytes, as of conn.since
	arrived func()
}

// NewNet returns the network of a cluster, at time 0.
func NewNet(c *Cluster) *Net {
	n := &Net{Cluster: c, conns: map[[2]int]*conn{}}
	for _, p := range c.Peers {
		n.links = append(n.links, link{capacity: p.Up}, link{capacity: p.Down})
	}
	for _, s := range c.Sites {
		n.links = append(n.links, link{capacity: s.Rate}, link{capacity: s.Rate})
	}
	return n
}

func (n *Net) conn(from, to int) *conn {
	c := n.conns[[2]int{from, to}]
	if c == nil {
		c = &conn{links: []*link{&n.links[2*from], &n.links[2*to+1]}, latency: n.Latency(from, to)}
		if a, b, sites := n.Peers[from].Site, n.Peers[to].Site, n.links[2*len(n.Peers):]; a != b {
			c.links = append(c.links, &sites[2*a], &sites[2*b+1])
		}
		c.links = slices.DeleteFunc(c.links, func(l *link) bool { return l.capacity == 0 })
		n.conns[[2]int{from, to}] = c
	}
	return c
}

// Rate returns the bytes per second from one peer to another while nothing else flows.
func (n *Net) Rate(from, to int) float64 {
	rate := math.Inf(1)
	for _, l := range n.conn(from, to).links {
		rate = min(rate, l.capacity)
	}
	return rate
}

// Send sends a message, and calls arrived when all of it has. A message to the sender itself takes no time.
func (n *Net) Send(from, to int, bytes float64, arrived func()) {
	if from == to {
		n.After(0, arrived)
		return
	}
	n.Sent += bytes
	c := n.conn(from, to)
	if c.queue = append(c.queue, message{bytes, arrived}); len(c.queue) == 1 {
		c.rate = 0
		for _, l := range c.links {
			l.conns = append(l.conns, c)
			n.change(l)
		}
	}
}

// change has the rates around a link computed again, once for all that happens at this instant.
func (n *Net) change(l *link) {
	if n.changed = append(n.changed, l); len(n.changed) == 1 {
		n.After(0, n.reshare)
	}
}

// reshare computes the rates of the flows that have a link in common with a changed one, directly or through others.
func (n *Net) reshare() {
	n.round++
	for _, l := range n.changed {
		if l.round == n.round || len(l.conns) == 0 {
			continue
		}
		links, conns := n.component(l)
		share(links)
		first, round := conns[0], n.round
		for _, c := range conns {
			if c.end = n.now + Seconds(c.queue[0].left/c.rate); c.end < first.end {
				first = c
			}
		}
		n.After(first.end-n.now, func() {
			if first.round == round { // else the rates have changed since
				n.finish(conns)
			}
		})
	}
	n.changed = n.changed[:0]
}

// component returns what is connected with a link. It accounts for the bytes that have flowed, and clears the rates.
func (n *Net) component(first *link) (links []*link, conns []*conn) {
	first.round, links = n.round, []*link{first}
	for i := 0; i < len(links); i++ {
		l := links[i]
		l.free, l.open = l.capacity, len(l.conns)
		for _, c := range l.conns {
			if c.round == n.round {
				continue
			}
			c.queue[0].left = max(0, c.queue[0].left-c.rate*(n.now-c.since).Seconds())
			c.round, c.since, c.rate, conns = n.round, n.now, 0, append(conns, c)
			for _, next := range c.links {
				if next.round != n.round {
					next.round, links = n.round, append(links, next)
				}
			}
		}
	}
	return links, conns
}

// share sets max-min fair rates: the link that has least for each of its open flows divides that, and so on.
func share(links []*link) {
	for {
		var tightest *link
		for _, l := range links {
			if l.open > 0 && (tightest == nil || l.free*float64(tightest.open) < tightest.free*float64(l.open)) {
				tightest = l
			}
		}
		if tightest == nil {
			return
		}
		rate := tightest.free / float64(tightest.open)
		for _, c := range tightest.conns {
			if c.rate == 0 {
				c.rate = rate
				for _, l := range c.links {
					l.free, l.open = l.free-rate, l.open-1
				}
			}
		}
	}
}

// finish ends the messages that have left their senders.
func (n *Net) finish(conns []*conn) {
	for _, c := range conns {
		if c.end > n.now {
			continue
		}
		n.After(c.latency, c.queue[0].arrived)
		c.queue, c.since = c.queue[1:], n.now
		for _, l := range c.links {
			if n.change(l); len(c.queue) == 0 {
				l.conns = slices.DeleteFunc(l.conns, func(other *conn) bool { return other == c })
			}
		}
	}
}
