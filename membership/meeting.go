package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"go.uber.org/zap"
)

// The processes of a run may train several times. Each training has a group of its own, which the peers of the
// previous group's last view form at their old addresses, under new IDs. The number of the training is part of the
// handshake and of the keys for gossip, so the groups never mix.
//
// Between two trainings a process does not listen, and only its launcher knows whether it is busy or dead. So the peers
// poll each other until every one has arrived or is reported gone. Then the first in a common order founds the group,
// and the others join it. After Config.StartTimeout a majority does so without the rest.

// ErrOtherTraining reports that this peer cannot join, because the other peers have moved on to a later training.
var ErrOtherTraining = errors.New("the other peers have moved on")

// A Meeting is for package elastic: it is the plan by which a peer finds the group of its next training.
type Meeting struct {
	earlier int    // the number of trainings before the next
	self    Peer   // this peer in the last view
	bind    string // where this peer has listened
	peers   []Peer // the last view, in the order in which its peers may found the group

	// held is set once the meeting has led to a group. A peer that is excluded later rejoins in the ordinary way.
	held atomic.Bool

	mu    sync.Mutex      // guards the fields below
	gone  map[string]bool // the peers that are not expected any more, by their IDs in the last view
	begun bool            // the training has begun, so this peer must not found a group
}

// NextMeeting returns the Meeting for the training after the one that has ended in the view last. It may be called
// after Close.
func (n *Node) NextMeeting(last View) *Meeting {
	m := &Meeting{
		earlier: n.cfg.earlier + 1,
		self:    Peer{ID: n.ID(), Addr: n.Addr()},
		bind:    relay.AddrPort(n.gossip.port.listener.Addr()).String(),
		peers:   slices.Clone(last.Peers),
		gone:    map[string]bool{},
	}
	if last.Rank(n.ID()) < 0 {
		m.peers = append(m.peers, m.self)
	}

	// The owner's peers come before guests.
	slices.SortFunc(m.peers, func(a, b Peer) int {
		return cmp.Or(cmp.Compare(GuestOf(a.ID), GuestOf(b.ID)), cmp.Compare(a.ID, b.ID))
	})
	return m
}

// Configure changes the Config of a process's first training so that Start attends the meeting. The caller must also
// set a new ID.
func (m *Meeting) Configure(c *Config) {
	c.earlier = m.earlier
	c.Found = m.peers[0].ID == m.self.ID
	c.Expect = len(m.peers)
	c.Party = 0
	c.JoinFile = ""
	c.Join = nil
	if len(m.peers) == 1 {
		return
	}

	c.meeting = m
	c.Bind = m.bind
	for _, p := range m.peers {
		if p.ID != m.self.ID {
			c.Join = append(c.Join, p.Addr)
		}
	}
}

// Update records what a launcher knows: the IDs of peers that will not come, and whether the training has begun.
func (m *Meeting) Update(gone []string, begun bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.begun = m.begun || begun
	for _, id := range gone {
		m.gone[id] = true
	}
}

// Expected returns the number of peers with which the group is to begin.
func (m *Meeting) Expected() int {
	peers, _ := m.remaining()
	return len(peers)
}

// remaining returns the peers that are not gone, this one included, and whether the training has begun.
func (m *Meeting) remaining() (peers []Peer, begun bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, p := range m.peers {
		if !m.gone[p.ID] || p.ID == m.self.ID {
			peers = append(peers, p)
		}
	}
	return peers, m.begun
}

const (
	meetingPause   = 200 * time.Millisecond // between two polls
	meetingWarning = 10 * time.Second       // until the missing peers are logged
)

// attend waits until this peer has entered the gossip of the new group, or is to found that group.
func (m *Meeting) attend(ctx context.Context, g *gossip, timeout time.Duration) (founded bool, err error) {
	began := time.Now()
	warned := false
	var leader Peer // the first peer that has arrived

	for {
		// Peers behind a NAT can neither be polled nor found the group. They join it once it exists.
		peers, begun := m.remaining()
		peers = slices.DeleteFunc(peers, Peer.Outwards)
		if len(peers) == 0 {
			return false, errors.New("membership: no peer that accepts incoming connections is left for the next training: start the run again")
		}

		// While another peer leads, it is enough to poll that one.
		var a attendance
		if leader.ID != "" && leader.ID != m.self.ID && !begun {
			a = m.poll(ctx, g, []Peer{leader})
		}
		if len(a.present) == 0 {
			a = m.poll(ctx, g, peers)
		}
		leader = Peer{}
		if len(a.present) > 0 {
			leader = a.present[0]
		}

		leads := leader.ID == m.self.ID
		timedOut := time.Since(began) > timeout
		switch {
		case a.member != "":
			if err := g.joinAt(ctx, a.member); err == nil || timedOut {
				return false, err
			}
		case a.overtaken || begun:
			return false, fmt.Errorf("membership: this peer has come too late for training %d, and %w: raise -start-timeout", m.earlier+1, ErrOtherTraining)
		case leader.ID != "" && !leads: // the leader decides, within its own timeout
		case leads && len(a.absent) == 0:
			return true, nil
		case leads && timedOut && len(a.present) > len(a.absent):
			g.log.Warn("the next training begins without some peers", zap.String("missing", a.missing()))
			m.Update(a.absent, false)
			return true, nil
		case timedOut:
			return false, fmt.Errorf("membership: training %d cannot begin, because %s did not come within %v: "+
				"if the program needs more time between two trainings, raise -start-timeout", m.earlier+1, a.missing(), timeout)
		case !warned && time.Since(began) > meetingWarning:
			warned = true
			g.log.Warn("the next training waits for other peers", zap.String("missing", a.missing()), zap.Duration("at most", timeout))
		}

		if !sleep(ctx, meetingPause) {
			return false, context.Cause(ctx)
		}
	}
}

// conclude adapts a Config to the outcome of the meeting. Should two peers found a group at the same moment, only one
// of them can gather a majority.
func (m *Meeting) conclude(c *Config) {
	m.held.Store(true)
	c.Expect = m.Expected()
	c.Least = c.Expect/2 + 1
}

// An attendance is the result of polling some peers once.
type attendance struct {
	present   []Peer   // the peers that have arrived, in order
	absent    []string // the IDs of the other peers
	member    string   // the address of a peer that is in the new group, or ""
	overtaken bool     // a peer is in a still later training
}

func (m *Meeting) poll(ctx context.Context, g *gossip, peers []Peer) (a attendance) {
	welcomes := make([]hello.Welcome, len(peers))
	room := make(chan struct{}, maxAsked)
	var asking sync.WaitGroup
	for i, p := range peers {
		if p.ID == m.self.ID {
			welcomes[i].Earlier = m.earlier
			continue
		}
		room <- struct{}{}
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, askTimeout)
			defer cancel()
			welcomes[i], _, _ = g.port.relay.Ask(ctx, p.Addr) // after an error the peer counts as absent
			<-room
		})
	}
	asking.Wait()

	for i, w := range welcomes {
		if w.Earlier != m.earlier {
			a.absent = append(a.absent, peers[i].ID)
			a.overtaken = a.overtaken || w.Earlier > m.earlier
			continue
		}
		a.present = append(a.present, peers[i])
		if w.Grouped {
			a.member = cmp.Or(a.member, peers[i].Addr)
		}
	}
	return a
}

// missing names the first few absent peers.
func (a attendance) missing() string {
	return strings.Join(a.absent[:min(len(a.absent), maxNamed)], ", ")
}

// otherTraining returns the error of a peer that tries to join through a peer of another training. The arguments count
// the earlier trainings of each.
func otherTraining(ours, theirs int) error {
	mismatch := &hello.MismatchError{Ours: true, Text: fmt.Sprintf("it is in training %d of its program, and this process in training %d", theirs+1, ours+1)}
	if theirs < ours {
		return mismatch
	}
	return fmt.Errorf("%w: %w; to add peers now, stop the run and resume it from its checkpoints", mismatch, ErrOtherTraining)
}
