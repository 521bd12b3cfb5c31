package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
)

// The failure detector. A timeout proves nothing here: a dialable peer is dead only on proof (see
// Probe). A peer behind a NAT, for which no proof exists, is instead "given up" when no member has
// heard it for long. A peer "counts on" another while that is in its view and not given up.

// A detector is the part of a Network that decides whether a member is dead.
type detector struct {
	net       *Network
	agreement atomic.Pointer[Agreement] // nil: there is none yet
}

// Report sets the Agreement that is notified of missing members.
func (d *detector) Report(a Agreement) { d.agreement.Store(&a) }

// Probe checks whether a member is dead; the node's loop calls it for members that block a view
// change. A peer holds its port for its whole life, and an ID is never reused, so a peer is dead when
//
//   - its own host refuses connections to the port, or
//   - another peer answers there, and proves that it belongs to the run.
//
// Nothing else is proof: not silence (it may be stopped, or cut off), an unreachable network, or an
// unauthenticated answer. A firewall that refuses in the host's name is found out only if it passes datagrams. This also assumes that a
// port forwarder in front of a peer does not end before that peer. A forwarder that outlives the peer only hides
// the death.
//
// A peer that can only dial outwards has no port that could refuse. It may be given up instead;
// consensus/failures.go explains why that is safe.
func (d *detector) Probe(ctx context.Context, id, addr string) Verdict {
	patience, hidden := probeTimeout, OnlyDialsOut(addr)
	if hidden {
		patience = longProbe
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if a := d.agreement.Load(); hidden && a != nil && (*a).Awake() && d.giveUp(ctx, id, addr) {
		return GivenUp
	}
	return d.check(ctx, id, addr)
}

// A Verdict is what a probe has found out about a peer.
type Verdict string

const (
	Unknown    Verdict = "unknown"
	Alive      Verdict = "alive"        // it answered
	Refused    Verdict = "refused"      // another host has refused the connection: it is dead, unless Confirm finds otherwise
	Dead       Verdict = "dead"         // proven: it will never be heard of again
	DeadInTime Verdict = "dead in time" // proven soon after it counted on this peer
	GivenUp    Verdict = "given up"     // no member has heard of it for long
)

const (
	probeTimeout = time.Second
	longProbe    = 3 * time.Second // for a peer that can only dial outwards: it takes four round trips

	// Watch backs off exponentially between these pauses before it reconnects. A dying process
	// closes its sockets one by one, so its port may seem open for another moment.
	firstHoldPause = 10 * time.Millisecond
	lastHoldPause  = time.Second
	outHoldPause   = 50 * time.Millisecond // limit for a peer behind a NAT: it is given up by the clock, and checks are cheap
)

// Answers reports whether a peer answers in time; one that can only dial outwards may take longer.
func (d *detector) Answers(ctx context.Context, id, addr string, patience time.Duration) bool {
	if OnlyDialsOut(addr) {
		patience = longProbe
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return d.check(ctx, id, addr) == Alive
}

// check pings a peer over its kept connection, or else runs a handshake at its address.
func (d *detector) check(ctx context.Context, id, addr string) Verdict {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return Unknown
	}
	if to.Addr().IsLoopback() && !d.net.Listens.Addr().IsLoopback() {
		return Unknown // it may be another host's loopback
	}
	if c := d.net.connTo(to); c != nil && c.id == id { // already authenticated, so one round trip is enough
		select {
		case <-c.ping():
			return Alive
		case <-c.done:
		case <-ctx.Done():
			return Unknown
		}
	}
	began := time.Now()
	w, _, err := d.net.Ask(ctx, addr)
	switch {
	case err == nil && w.ID == id:
		return Alive
	case err != nil && !errors.Is(err, syscall.ECONNREFUSED):
		return Unknown
	case d.net.pool.countedOn(id):
		return DeadInTime
	case err != nil && !d.net.isOnThisHost(to) && !Virtual(to.Addr()):
		if d.answersDatagram(ctx, to, 2*time.Since(began)+quickAnswer) {
			return Alive
		}
		return Refused
	}
	return Dead
}

// How long a peer whose host refuses connections may take to answer a datagram. The short time, beyond two round trips,
// delays each recovery. The long one is for Confirm, and allows for a busy host.
const (
	quickAnswer = 5 * time.Millisecond
	slowAnswer  = 250 * time.Millisecond
)

// Confirm checks the verdict Refused more patiently.
func (d *detector) Confirm(ctx context.Context, addr string) Verdict {
	to, _ := netip.ParseAddrPort(addr) // check has parsed it
	if d.answersDatagram(ctx, to, slowAnswer) {
		return Alive
	}
	return Dead
}

// answersDatagram tells a firewall from a death. One that refuses new connections still passes the datagrams between two
// peers that have exchanged some before.
func (d *detector) answersDatagram(ctx context.Context, to netip.AddrPort, patience time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_, err := d.net.askSTUN(ctx, to)
	return err == nil
}

// Watch keeps a stream to a member open, and probes the member when that ends, as it does at once
// when a process is killed. It returns when the member is dead or given up, or ctx ends.
func (d *detector) Watch(ctx context.Context, id, addr string) Verdict {
	last := lastHoldPause
	if OnlyDialsOut(addr) {
		last = outHoldPause
	}
	hasEnded := false
	for pause := firstHoldPause; ; pause = min(2*pause, last) {
		if d.holdStream(ctx, id, addr) {
			pause, hasEnded = firstHoldPause, true
		}
		switch v := d.Probe(ctx, id, addr); {
		case v == Refused && hasEnded && pause < last: // a firewall would have spared the stream
			return Dead
		case v != Alive && v != Unknown:
			return v
		}
		if !sleep(ctx, pause) {
			return Unknown
		}
	}
}

// holdStream keeps a stream to a peer open until it is lost or ctx ends. It returns false at once
// if the dial fails or another peer answers.
func (d *detector) holdStream(ctx context.Context, id, addr string) bool {
	s, w, err := d.net.Dial(ctx, addr, hello.Hold)
	if err != nil {
		return false
	}
	defer s.Close()
	if w.ID != id {
		return false
	}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	io.Copy(io.Discard, s)
	return true
}

const (
	// cutSilence is how long a peer behind a NAT must be silent for all members to be given up,
	// if its host or a router has closed its connections.
	cutSilence = consensus.SilenceTime
	// quietSilence is the same if they only went quiet: a suspended laptop, a pulled cable.
	quietSilence = 10 * time.Second
	// mostAsked is the largest view in which peers are given up, which takes asking all members.
	// Larger views do not lose half of their members at once.
	mostAsked = 9
	// minSleep is the shortest stop of this process that restarts the measured silences.
	minSleep = time.Second
)

// A silence records since when a peer has not been heard.
type silence struct {
	heard   time.Time
	cut     bool      // its host or a router has closed the connection
	counted time.Time // when it last counted on this peer; zero: never, or unknown
}

// required returns how long the silence must last before the peer is given up.
func (s silence) required() time.Duration {
	if s.cut {
		return cutSilence
	}
	return quietSilence
}

// encode returns the wire format: 8 bytes of age in ms, and a byte for cut.
func (s silence) encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, uint64(time.Since(s.heard).Milliseconds()))
	if s.cut {
		return append(b, 1)
	}
	return append(b, 0)
}

const silenceBytes = 9

func decodeSilence(b []byte) silence {
	ago := min(binary.BigEndian.Uint64(b), uint64(math.MaxInt64/time.Millisecond))
	return silence{heard: time.Now().Add(-time.Duration(ago) * time.Millisecond), cut: b[8] == 1}
}

// longEnough reports whether all members' records of a peer's silence allow giving it up.
func longEnough(all []silence) bool {
	patience := cutSilence
	for _, s := range all {
		patience = max(patience, s.required())
	}
	// Use the monotonic clock: time in which this machine slept is not silence.
	return !slices.ContainsFunc(all, func(s silence) bool { return time.Since(s.heard) < patience })
}

// giveUp gives up a peer behind a NAT if no dialable member has heard it for long enough, and
// reports whether it did. From then on this peer does not count on it.
func (d *detector) giveUp(ctx context.Context, id, addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	members := d.net.pool.view()
	if err != nil || d.net.outwards.Load() || len(members) > mostAsked {
		return false
	}
	heard := []silence{d.net.pool.silenceOf(id)}
	if !longEnough(heard) {
		return false // avoid asking all members at each tick
	}
	for other, addr := range members {
		if other == id || other == d.net.Self.ID || Virtual(addr.Addr()) {
			continue
		}
		s, dead, err := d.askSilence(ctx, other, addr, at)
		switch {
		case err != nil:
			return false
		case !dead:
			heard = append(heard, s)
		}
	}
	return d.net.pool.giveUp(id, heard)
}

// askSilence asks a member how long a peer has been silent. dead reports that the member is dead.
func (d *detector) askSilence(ctx context.Context, member string, at, about netip.AddrPort) (s silence, dead bool, err error) {
	c, w, err := d.net.dialFirst(ctx, d.net.directRoutes(member, at), hello.Relay)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return silence{}, true, nil
	}
	if err != nil {
		return silence{}, false, err
	}
	defer c.Close()
	if w.ID != member {
		return silence{}, true, nil
	}
	answer, err := query(ctx, c, askSilence, 0, about, silenceBytes)
	if err != nil {
		return silence{}, false, err
	}
	return decodeSilence(answer), false, nil
}

// silenceAt returns the silence of the peer with an address; none if the address is unknown.
func (d *detector) silenceAt(to netip.AddrPort) silence {
	if id := d.net.idOf(to); id != "" {
		return d.net.pool.silenceOf(id)
	}
	return silence{heard: time.Now()}
}

// reportMissing calls Agreement.Missed for a member whose connection has ended, once its silence is
// long enough, and repeats that until the member reconnects or leaves the view.
func (d *detector) reportMissing(id string, since silence) {
	a := d.agreement.Load()
	if a == nil || d.net.outwards.Load() {
		return
	}
	d.net.running.Go(func() {
		wait := since.required() - time.Since(since.heard)
		for ; sleep(d.net.ctx, wait) && d.net.pool.stillMissing(id, since); wait = since.required() {
			(*a).Missed(id)
		}
	})
}

// Slept records that this process did not run for t. Packets sent meanwhile are still unread, so
// all silences restart now.
func (d *detector) Slept(t time.Duration) {
	if t < minSleep {
		return
	}
	d.net.pool.mu.Lock()
	defer d.net.pool.mu.Unlock()
	d.net.pool.woke = time.Now()
}

// silenceOf returns the silence of a peer behind a NAT. If it never had a connection here, the
// silence starts at the first call: it may have lost its relay, and be about to connect here.
func (k *pool) silenceOf(id string) silence {
	k.mu.Lock()
	defer k.mu.Unlock()
	s, known := k.gone[id]
	if c := k.conns[id]; c != nil {
		s = silence{heard: c.silence().heard}
	} else if !known {
		s = silence{heard: time.Now(), cut: true}
		k.gone[id] = s
	}
	if s.heard.Before(k.woke) {
		s.heard = k.woke
	}
	return s
}

// giveUp marks a peer as given up if all the silences are long enough and it has not reconnected.
func (k *pool) giveUp(id string, heard []silence) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.conns[id] != nil || !longEnough(heard) {
		return false
	}
	k.givenUp[id] = true
	return true
}

// stillMissing reports whether a member behind a NAT has not reconnected since the given silence.
func (k *pool) stillMissing(id string, since silence) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return Virtual(k.members[id].Addr()) && k.gone[id] == since
}

// countsOn reports whether a peer is not given up, and is in our view if we have one.
func (k *pool) countsOn(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !k.givenUp[id] && (k.members[id].IsValid() || len(k.members) == 0)
}

// countedOn reports whether a member counted on this peer within the last consensus.InTime.
func (k *pool) countedOn(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	at := k.gone[id].counted
	if c := k.conns[id]; c != nil {
		at = c.silence().counted
	}
	return !at.IsZero() && elapsed(at) <= consensus.InTime
}
