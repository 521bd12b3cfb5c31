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

// A detector is the part of a Network that says whether a member is dead.
type detector struct {
	net       *Network
	agreement atomic.Pointer[Agreement] // nil: there is none yet
}

// Report tells the detector to whom it reports missing members.
func (d *detector) Report(a Agreement) { d.agreement.Store(&a) }

// Probe finds out whether a member is dead; the loop of a node calls it for those that keep a
// change of view waiting. A peer holds its port for its whole life, and an ID belongs to one start
// of a process, so a peer is dead when
//
//   - its own host refuses connections to the port, or
//   - another peer answers there, and proves that it knows the secret.
//
// All else proves nothing: silence (it may be stopped, or cut off), a network that is unreachable,
// an answer that anybody could give. The assumption is that no firewall answers in the host's name
// with a reset.
//
// A peer that can only dial outwards has no port at which a connection could be refused. In place
// of a proof it may be given up, when no member has heard of it for long: consensus/failures.go
// says why that is safe.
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
	Dead       Verdict = "dead"         // proven: it will never be heard of again
	DeadInTime Verdict = "dead in time" // proven soon after it counted on this peer
	GivenUp    Verdict = "given up"     // no member has heard of it for long
)

const (
	probeTimeout = time.Second
	longProbe    = 3 * time.Second // for a peer that can only dial outwards: it takes four round trips

	// A peer that has lost the connection to another waits so long before it tries
	// again, twice as long each time: a process that dies closes its connections one
	// by one, so the port may seem open for another moment.
	firstHoldPause = 10 * time.Millisecond
	lastHoldPause  = time.Second
	outHoldPause   = 50 * time.Millisecond // at most, for one that can only dial outwards: it is given up by the clock, and to look costs nothing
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

// check pings a peer over its kept connection, or else says hello at its address.
func (d *detector) check(ctx context.Context, id, addr string) Verdict {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return Unknown
	}
	if to.Addr().IsLoopback() && !d.net.Listens.Addr().IsLoopback() {
		return Unknown // the loopback of which host?
	}
	if c := d.net.connTo(to); c != nil && c.id == id { // it has proved who it is, and one round trip is enough
		select {
		case <-c.ping():
			return Alive
		case <-c.done:
		case <-ctx.Done():
			return Unknown
		}
	}
	w, _, err := d.net.Ask(ctx, addr)
	switch {
	case err == nil && w.ID == id:
		return Alive
	case err != nil && !errors.Is(err, syscall.ECONNREFUSED):
		return Unknown
	case d.net.pool.countedOn(id):
		return DeadInTime
	}
	return Dead
}

// Watch keeps a stream to a member open, and probes the member when that ends, as it does at once
// when a process is killed. It returns when the member is dead or given up, or ctx ends.
func (d *detector) Watch(ctx context.Context, id, addr string) Verdict {
	last := lastHoldPause
	if OnlyDialsOut(addr) {
		last = outHoldPause
	}
	for pause := firstHoldPause; ; pause = min(2*pause, last) {
		if d.holdStream(ctx, id, addr) {
			pause = firstHoldPause
		}
		if v := d.Probe(ctx, id, addr); v != Alive && v != Unknown {
			return v
		}
		if !sleep(ctx, pause) {
			return Unknown
		}
	}
}

// holdStream keeps a stream to a peer open and returns when it is lost, or ctx ends. It returns false,
// at once, if there is no getting through, or somebody else answers there.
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
	// cutSilence is how long a peer that can only dial outwards must have been silent for all
	// members after its host, or something before it, has ended its connections.
	cutSilence = consensus.SilenceTime
	// quietSilence is the same where nobody has ended them: a suspended laptop, a cable.
	quietSilence = 10 * time.Second
	// mostAsked is the largest view in which all members are asked. In larger ones half of them
	// are not lost at once.
	mostAsked = 9
	// minSleep is how long this process may have had no processor, and still know how long the
	// others were silent.
	minSleep = time.Second
)

// A silence is what is known about a peer that is not heard.
type silence struct {
	heard   time.Time
	cut     bool      // its own host, or something before it, has ended the connection
	counted time.Time // when it still counted on this peer; zero: never, or that is not known
}

// patience returns how long the silence has to last.
func (s silence) patience() time.Duration {
	if s.cut {
		return cutSilence
	}
	return quietSilence
}

// encode returns the silence as it travels: since when, in ms, and whether the connection was cut.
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

// longEnough reports whether a peer was silent for long enough, as all members say.
func longEnough(all []silence) bool {
	patience := cutSilence
	for _, s := range all {
		patience = max(patience, s.patience())
	}
	// By the monotonic clock: a machine that sleeps hears nobody.
	return !slices.ContainsFunc(all, func(s silence) bool { return time.Since(s.heard) < patience })
}

// giveUp reports whether a peer that can only dial outwards is given up: no member has heard
// of it for long. From then on this peer does not count on it.
func (d *detector) giveUp(ctx context.Context, id, addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	members := d.net.pool.view()
	if err != nil || d.net.outwards.Load() || len(members) > mostAsked {
		return false
	}
	heard := []silence{d.net.pool.silenceOf(id)}
	if !longEnough(heard) {
		return false // lest all are asked at each tick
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

// askSilence asks a member how long a peer was silent. A member may be dead itself.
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

// silenceAt returns how long the peer with an address was silent. This peer may not know that
// address yet.
func (d *detector) silenceAt(to netip.AddrPort) silence {
	if id := d.net.idOf(to); id != "" {
		return d.net.pool.silenceOf(id)
	}
	return silence{heard: time.Now()}
}

// reportMissing tells the agreement of a member whose connection has ended, when its silence is
// long enough to give it up, and again until it is back or out of the view.
func (d *detector) reportMissing(id string, since silence) {
	a := d.agreement.Load()
	if a == nil || d.net.outwards.Load() {
		return
	}
	d.net.running.Go(func() {
		wait := since.patience() - time.Since(since.heard)
		for ; sleep(d.net.ctx, wait) && d.net.pool.stillMissing(id, since); wait = since.patience() {
			(*a).Missed(id)
		}
	})
}

// Slept records that this process did not run for some time. What others have sent meanwhile is
// still to be read, so their silence counts from now.
func (d *detector) Slept(t time.Duration) {
	if t < minSleep {
		return
	}
	d.net.pool.mu.Lock()
	defer d.net.pool.mu.Unlock()
	d.net.pool.woke = time.Now()
}

// silenceOf returns how long this peer has not heard of one that can only dial outwards. If that
// had no connection here, the silence begins with the first question about it: it may have lost its
// relay, and come here next.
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

// giveUp gives up a peer that was silent for long enough, as all say, unless it is back.
func (k *pool) giveUp(id string, heard []silence) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.conns[id] != nil || !longEnough(heard) {
		return false
	}
	k.givenUp[id] = true
	return true
}

// stillMissing reports whether a member that can only dial outwards has not come back since its
// connection has ended.
func (k *pool) stillMissing(id string, since silence) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return Virtual(k.members[id].Addr()) && k.gone[id] == since
}

// countsOn reports whether this peer counts on another: it has not given it up, and its view is
// not without it.
func (k *pool) countsOn(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !k.givenUp[id] && (k.members[id].IsValid() || len(k.members) == 0)
}

// countedOn reports whether a member has counted on this peer until a moment ago.
func (k *pool) countedOn(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	at := k.gone[id].counted
	if c := k.conns[id]; c != nil {
		at = c.silence().counted
	}
	return !at.IsZero() && elapsed(at) <= consensus.InTime
}
