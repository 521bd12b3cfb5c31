package relay

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/membership/internal/trust"
)

// A seeker is the part of a Network that finds the others again: after this peer's host has got another
// address, after all its relays have gone, and for a peer that starts where a relay was.
type seeker struct {
	net   *Network
	moved atomic.Pointer[netip.AddrPort] // where this peer listens now; nil: at Config.Listens
}

// Displace records that the advertised address of a dialable peer is not its host's any more. The
// address remains its name, and members relay for it from now on.
func (s *seeker) Displace() {
	s.net.switchToRelay(fmt.Sprintf("%v is no longer an address of this host", s.net.Listens.Addr()))
}

// Move records where this peer listens now, and drops the connections from any other address.
func (s *seeker) Move(to netip.AddrPort) {
	s.moved.Store(&to)
	for _, c := range s.net.pool.list() {
		if AddrPort(c.link.(net.Conn).LocalAddr()).Addr() != to.Addr() {
			c.close()
		}
	}
	s.net.routes.moved(func(string) bool { return false })
	for _, at := range s.Contacts() {
		s.net.running.Go(func() { s.net.observe(at) })
	}
	s.net.pool.changed()
}

// listening returns where this peer listens in its own network.
func (s *seeker) listening() netip.AddrPort {
	if at := s.moved.Load(); at != nil {
		return *at
	}
	return s.net.Listens
}

// maxContacts bounds the result of Contacts.
const maxContacts = 8

// Contacts returns addresses at which this peer may dial a member: where its relays are, where they
// were, and where the members of the view say that they are.
func (s *seeker) Contacts() (all []netip.AddrPort) {
	add := func(at netip.AddrPort) {
		if !Virtual(at.Addr()) && len(all) < maxContacts && !slices.Contains(all, at) {
			all = append(all, at)
		}
	}
	for _, c := range s.net.pool.list() {
		if s.net.pool.relays(c) {
			add(AddrPort(c.remote))
		}
	}
	for _, r := range s.net.pool.formerRelays() {
		add(r.at)
	}
	for id, at := range s.net.pool.view() {
		if id != s.net.Self.ID {
			add(at)
		}
	}
	return all
}

// Callers returns the addresses of the members of a group that keep a connection to this peer. A peer
// that has just started has some if it listens where their relay was.
func (s *seeker) Callers() (all []string) {
	for _, c := range s.net.pool.list() {
		if at := c.memberAddr(); at.IsValid() && !c.ours {
			all = append(all, at.String())
		}
	}
	slices.Sort(all)
	return all
}

// AwaitsRelay reports whether this peer has lost its last relay while it was running itself. If it had been
// asleep, the relay has given it up, and a successor would be of no use to it.
func (s *seeker) AwaitsRelay() bool {
	former := s.net.pool.lostRelays()
	return len(former) > 0 && !former[0].asleep
}

// Advice returns, as a sentence, what helps a peer that needs a relay and has none; else "".
func (s *seeker) Advice() string {
	former := s.net.pool.lostRelays()
	if len(former) == 0 {
		return ""
	}
	var at []string
	for _, r := range former {
		at = append(at, r.at.String())
	}
	return fmt.Sprintf("No peer that accepts incoming connections answers, so this peer has no relay, and no new peer can join. "+
		"This peer keeps trying to connect to %s: if the peer there has ended, start the same command there again", strings.Join(at, ", "))
}

// A formerRelay is a peer that has relayed for this one. While this peer has no relay, it keeps
// calling at that address, where a successor may start.
type formerRelay struct {
	id      string
	at      netip.AddrPort
	lost    time.Time
	asleep  bool // this peer did not run for quietSilence before it noticed the loss
	foreign bool // it has turned out to be of another group
}

// maxFormer is how many addresses of former relays are remembered.
const maxFormer = 4

func (k *pool) formerRelays() []formerRelay {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.former)
}

// lostRelays returns the former relays of a peer that needs a relay and has none.
func (k *pool) lostRelays() []formerRelay {
	if !k.net.outwards.Load() || slices.ContainsFunc(k.list(), k.relays) {
		return nil
	}
	return k.formerRelays()
}

// Deaths is the report of a host about the members that have ended there.
type Deaths struct {
	View uint64   `json:"view"` // the number of the last view that any of them has known
	Dead []string `json:"dead"`
}

// tellDeaths sends Config.Deaths, if there are any, as the first frame of a connection.
func (c *conn) tellDeaths() {
	if d := c.net.Deaths; len(d.Dead) > 0 {
		if b, err := json.Marshal(d); err == nil && len(b) <= maxBody {
			c.put(frameDeaths, b)
		}
	}
}

// hearDeaths handles that frame, and reports whether it is valid.
func (c *conn) hearDeaths(body []byte) bool {
	var d Deaths
	err := json.Unmarshal(body, &d)
	if guest := trust.GuestOf(c.id); guest != "" { // it speaks for its own peers only
		d.Dead = slices.DeleteFunc(d.Dead, func(id string) bool { return trust.GuestOf(id) != guest })
	}
	if a := c.net.agreement.Load(); err == nil && a != nil {
		(*a).Died(d)
	}
	return err == nil
}

// A peer at a former relay's address may have begun a run of its own. Both sides warn of that.

// origin returns the ID of the peer that has founded this peer's group, or "" before its first view.
func (k *pool) origin() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.group
}

// sameOrigin reports whether the other end of a connection, which has that origin, may be of this
// peer's group. One that has begun a group of its own with the same secret is not.
func (k *pool) sameOrigin(c *conn, theirs string) bool {
	if ours := k.origin(); ours == "" || theirs == "" || ours == theirs {
		return true
	}
	if c.ours {
		k.warnOtherRun(c.remote.String())
	} else {
		k.warn(fmt.Sprintf("%s connects from an earlier run with the same secret, which is still running; "+
			"the two do not merge. To take part in the earlier run, stop this run and start it again", c.id))
	}
	return false
}

func (k *pool) warnOtherRun(at string) {
	k.warn(fmt.Sprintf("another run listens at %s, where a peer of this run was; the two do not merge. "+
		"To bring that host back, end the run there and start the command that it had before", at))
}

// warn logs a warning once.
func (k *pool) warn(text string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.warned[text] {
		k.warned[text] = true
		k.net.Logger.Warn(text)
	}
}
