package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"net/netip"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/membership/internal/consensus"
	"github.com/ringrun/ringrun/membership/internal/hello"
)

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
	outHoldPause   = 50 * time.Millisecond // at most, for one that can only dial outwards: time decides about it, and to look costs nothing
)

// A detector says who is dead. A peer holds its port for its whole life, and an ID belongs to one
// start of a process, so a peer is dead when
//
//   - its own host refuses connections to the port, or
//   - somebody else answers there, who proves to know the secret.
//
// All else proves nothing: silence (it may be stopped, or cut off), a network that is
// unreachable, an answer that anybody could give. The assumption is that no firewall answers in
// the host's name with a reset.
//
// Nobody can be refused at the port of a peer that can only dial outwards. In place of a proof it
// may be given up, when no member has heard of it for long: consensus/failures.go says why that
// is safe.
type detector struct{ net *Network }

// Probe finds out whether a member is dead, or is to be given up.
func (d *detector) Probe(ctx context.Context, id, addr string) Verdict {
	patience, hidden := probeTimeout, OnlyDialsOut(addr)
	if hidden {
		patience = longProbe
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if a := d.net.agreement.Load(); hidden && a != nil && (*a).Awake() && d.giveUp(ctx, id, addr) {
		return GivenUp
	}
	return d.look(ctx, id, addr)
}

// Answers reports whether a peer answers in time; one that can only dial outwards may take longer.
func (d *detector) Answers(ctx context.Context, id, addr string, patience time.Duration) bool {
	if OnlyDialsOut(addr) {
		patience = longProbe
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return d.look(ctx, id, addr) == Alive
}

// look asks at the address of a peer.
func (d *detector) look(ctx context.Context, id, addr string) Verdict {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return Unknown
	}
	if to.Addr().IsLoopback() && !d.net.Listens.Addr().IsLoopback() {
		return Unknown // the loopback of which host?
	}
	if c := d.net.keptTo(to); c != nil && c.id == id { // it has proved who it is, and one round trip is enough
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
	case d.net.kept.countedOn(id):
		return DeadInTime
	}
	return Dead
}

// Watch holds on to a member, whatever links there are between the two, and probes it when it
// lets go: a process that is killed lets go at once. It returns when the member is dead or given
// up, or ctx ends.
func (d *detector) Watch(ctx context.Context, id, addr string) Verdict {
	last := lastHoldPause
	if OnlyDialsOut(addr) {
		last = outHoldPause
	}
	for pause := firstHoldPause; ; pause = min(2*pause, last) {
		if d.hold(ctx, id, addr) {
			pause = firstHoldPause
		}
		if v := d.Probe(ctx, id, addr); v != Alive && v != Unknown {
			return v
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return Unknown
		}
	}
}

// hold keeps a stream to a peer open and returns when it is lost, or ctx ends. It returns false,
// at once, if there is no getting through, or somebody else answers there.
func (d *detector) hold(ctx context.Context, id, addr string) bool {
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
	// bareSilence is the same where nobody has ended them: a suspended laptop, a cable.
	bareSilence = 10 * time.Second
	// mostAsked is the largest view in which all members are asked. In larger ones half of them
	// are not lost at once.
	mostAsked = 9
	// stopped is how long this process may have had no processor, and still know how long the
	// others were silent.
	stopped = time.Second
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
	return bareSilence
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

// long reports whether a peer was silent for long enough, as all members say.
func long(all []silence) bool {
	patience := cutSilence
	for _, s := range all {
		patience = max(patience, s.patience())
	}
	for _, s := range all {
		if time.Since(s.heard) < patience { // as long as the machine sleeps it hears nobody
			return false
		}
	}
	return true
}

// giveUp reports whether a peer that can only dial outwards is given up: no member has heard
// of it for long. From then on this peer does not count on it.
func (d *detector) giveUp(ctx context.Context, id, addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	members := d.net.kept.view()
	if err != nil || d.net.outwards.Load() || len(members) > mostAsked {
		return false
	}
	heard := []silence{d.net.kept.silenceOf(id)}
	if !long(heard) {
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
	return d.net.kept.giveUp(id, heard)
}

// askSilence asks a member how long a peer was silent. A member may be dead itself.
func (d *detector) askSilence(ctx context.Context, member string, at, about netip.AddrPort) (s silence, dead bool, err error) {
	c, w, err := d.net.dialFirst(ctx, d.net.directly(member, at), hello.Relay)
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

// silenceAt returns how long whoever goes by an address was silent. This peer may not know yet who
// that is.
func (d *detector) silenceAt(to netip.AddrPort) silence {
	if id := d.net.idOf(to); id != "" {
		return d.net.kept.silenceOf(id)
	}
	return silence{heard: time.Now()}
}

// missed has the agreement look at a member, whose connection has ended, when it may have to be
// given up, and again until it is back or out.
func (d *detector) missed(id string, since silence) {
	a := d.net.agreement.Load()
	if a == nil || d.net.outwards.Load() {
		return
	}
	d.net.running.Go(func() {
		for wait := since.patience() - time.Since(since.heard); ; wait = since.patience() {
			select {
			case <-time.After(wait):
			case <-d.net.ctx.Done():
				return
			}
			if !d.net.kept.misses(id, since) {
				return
			}
			(*a).Missed(id)
		}
	})
}

// Slept takes up that this process did not run for some time: what others said meanwhile is
// still to be read.
func (d *detector) Slept(t time.Duration) {
	if t < stopped {
		return
	}
	d.net.kept.mu.Lock()
	defer d.net.kept.mu.Unlock()
	d.net.kept.woke = time.Now()
}

// silenceOf returns how long this peer has not heard of one that can only dial outwards. For
// one that had no connection here that is since somebody has asked first: it may have lost the
// member to which it had one, and come here next.
func (k *keeper) silenceOf(id string) silence {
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
func (k *keeper) giveUp(id string, heard []silence) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.conns[id] != nil || !long(heard) {
		return false
	}
	k.givenUp[id] = true
	return true
}

// misses reports whether a member that can only dial outwards has not come back since its
// connection has ended.
func (k *keeper) misses(id string, since silence) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return Virtual(k.members[id].Addr()) && k.gone[id] == since
}

// counts reports whether this peer counts on another: it has not given it up, and its view is
// not without it.
func (k *keeper) counts(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return !k.givenUp[id] && (k.members[id].IsValid() || len(k.members) == 0)
}

// countedOn reports whether a member has counted on this peer until a moment ago, also if the
// machine has slept meanwhile.
func (k *keeper) countedOn(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	at := k.gone[id].counted
	if c := k.conns[id]; c != nil {
		at = c.silence().counted
	}
	return !at.IsZero() && max(time.Since(at), time.Now().Round(0).Sub(at.Round(0))) <= consensus.InTime
}
