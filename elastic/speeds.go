package elastic

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/allreduce/compress"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/shares"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring"
	"go.uber.org/zap"
)

// speeds is the feature (see features.go) that gives faster peers more samples. About twice a second the peers
// add their speed to the reports between steps (reports.go), and the sampler divides steps by these speeds.
// The feature also reports slow peers, and warns when the run is slower than its fastest peer alone would be.
//
// The statuses carry the speeds too, so that they are also known while a straggler is skipped. All peers get the
// same numbers and change their shares after the same step. The shares of the last committed step are part of the
// state, so newcomers and resumed runs begin with them.
type speeds struct {
	noHooks
	m         *member
	sinceLast time.Duration // about how long ago speeds were exchanged
	own       int64         // this peer's ns per shard, as all peers estimate it
	last      []stats.Speed // by rank; nil if the last reports had none

	account stats.Account // of the steps since the last compareAlone
	alone   shares.Alone
}

const speedTime = 400 * time.Millisecond // from one exchange of speeds to the next

func (s *speeds) attach(m *member) feature { s.m = m; return s }

// fillStatus adds this peer's time per shard.
func (s *speeds) fillStatus(gen *generation, st *status) {
	if s.m.sampler.State == nil {
		return
	}
	st.SplitsShards, st.ShardTime = s.m.sampler.SplitsShards(), s.own
	if !gen.participants.complete() { // no reports were exchanged, so the status carries the measurement
		st.ShardTime = s.m.monitor.TakePassTime()
	}
}

// readStatuses adopts the group's Config.Shares. Otherwise some samples would be in two parts, and others in
// none.
func (s *speeds) readStatuses(_ *generation, all []status, p plan) error {
	parts, theirs := &s.m.sampler.Parts, all[p.Source]
	if theirs.Shares == parts.Spec {
		return nil
	}
	s.m.cfg.Logger.Info("this peer takes the shares of the group", zap.String("shares", theirs.Shares), zap.String("not", parts.Spec))
	if err := parts.SetSpec(theirs.Shares); err != nil {
		return fmt.Errorf("elastic: shares of %s: %w", theirs.ID, err)
	}
	return nil
}

func (s *speeds) afterSync(_ context.Context, gen *generation, _ []status, _ bool) error {
	s.account = stats.Account{}
	if s.sinceLast = 0; !gen.participants.complete() || s.m.sampler.Parts.Idle != nil { // the next report may be the only one for a while
		s.sinceLast = speedTime
	}
	return nil
}

func (s *speeds) afterCatchUp(*generation) {
	s.sinceLast = speedTime
	s.account = stats.Account{}
}

// afterApply adds the step to the account.
func (s *speeds) afterApply(gen *generation, e *event.Event, _ int) error {
	if len(gen.view.Peers) == 1 {
		return nil
	}

	totals := s.m.monitor.Totals()
	traffic := gen.traffic()
	totals.Sent = traffic.Sent - traffic.SentWithin
	s.account.Add(totals, len(e.Taken))
	return nil
}

// fillReport appends one word per rank if speeds are due: this peer's speed at its rank, and zeros elsewhere. The
// words of its account follow.
func (s *speeds) fillReport(gen *generation, _ *report, words []uint64) []uint64 {
	if s.sinceLast < speedTime {
		return words
	}
	s.sinceLast = 0
	all := make([]uint64, len(gen.view.Peers))
	speed := s.m.monitor.Speed()
	speed.Busy = s.m.cfg.load()*float64(ring.Processors()) > float64(2*len(all)+2) // other processes want the processors
	all[gen.rank] = speed.Word()
	words = append(words, all...)

	account := s.account.Words(s.circumstances(gen))
	return append(words, account[:]...)
}

// circumstances describes this peer's host and links.
func (s *speeds) circumstances(gen *generation) stats.Circumstances {
	s.m.mu.Lock()
	session := s.m.session
	s.m.mu.Unlock()

	hosts := session.Hosts(gen.view)
	neighbours := 0
	for _, host := range hosts {
		if host == hosts[gen.rank] {
			neighbours++
		}
	}

	c := stats.Circumstances{
		Rank:     gen.rank,
		Emulated: s.m.cfg.Link != "",
		Crowded:  neighbours > ring.Processors(),
		Starved:  s.m.monitor.Starved(),
	}
	for _, route := range session.Routes(gen.view) {
		other := gen.view.Peers[gen.view.Rank(route.Peer)]
		if route.By != "shm" && !sameMachine(gen.view.Peers[gen.rank].Addr, other.Addr) {
			c.Remote = true
		}
	}
	return c
}

// sameMachine reports whether two peers' addresses are known to belong to one machine. The name of a host does not
// prove that, since a user may give one name to a whole site.
func sameMachine(a, b string) bool {
	x, errX := netip.ParseAddrPort(a)
	y, errY := netip.ParseAddrPort(b)
	if errX != nil || errY != nil {
		return false
	}
	return x.Addr() == y.Addr() || (x.Addr().IsLoopback() && y.Addr().IsLoopback())
}

// readReports passes the speeds of all peers to the sampler, which may change the shares.
func (s *speeds) readReports(_ context.Context, gen *generation, words []uint64) ([]uint64, error) {
	pace := gen.reports.words.stepTime()
	s.sinceLast += time.Duration(gen.reports.interval) * pace
	if s.last = nil; len(words) == 0 {
		return nil, nil
	}
	m, n := s.m, len(gen.view.Peers)
	s.last = make([]stats.Speed, n)
	took := make([]int64, n)
	for r, w := range words[:n] {
		s.last[r] = stats.ParseSpeed(w)
		took[r] = s.last[r].Pass
	}
	words = words[n:]

	var accounts stats.Extremes
	words = words[copy(accounts[:], words):]

	if parts := &m.sampler.Parts; parts.Idle == nil {
		parts.Observe(m.sampler.State, took, pace)
		s.own = parts.ShardTimes()[gen.rank]
		if !m.sampler.HasSets() { // no peer could take over the samples of another set
			m.monitor.CompareSpeed(ids(gen.view), parts.ShardTimes(), s.last)
			s.compareAlone(gen, accounts)
		}
	} else {
		s.account = stats.Account{}
	}
	return words, nil
}

// compareAlone warns when the peers together are slower than the fastest of them alone.
func (s *speeds) compareAlone(gen *generation, accounts stats.Extremes) {
	m := s.m
	if m.sampler.State == nil || !accounts.Complete() {
		return
	}
	s.account.Restart()

	slowdown := s.slowdown(gen, accounts)
	what := slowdown.Warning()
	alone := slowdown.Alone()
	if what == "" { // without a cause, the run does not count as slow
		alone = accounts.Step()
	}
	if !s.alone.Update(accounts.Elapsed(), accounts.Step(), alone) {
		return
	}

	m.emit(event.Event{Kind: event.Behind, Steps: m.sampler.Steps, For: what})
	if gen.rank == 0 {
		m.monitor.Warn(what)
	}
}

// slowdown adds the speeds of the peers and the options of the run to their accounts.
func (s *speeds) slowdown(gen *generation, accounts stats.Extremes) stats.Slowdown {
	cfg := &s.m.cfg
	l := &s.m.sampler
	takesLocalSteps := l.State.Samples.Local == AutoLocal || l.State.Samples.Local > 1
	suitsLocalSteps := !l.Flush.Carries || cfg.Codec == compress.Auto || cfg.Codec == codec.Int4{}.Name()
	slowdown := stats.Slowdown{
		Extremes:        accounts,
		Peers:           ids(gen.view),
		ShardTimes:      l.Parts.ShardTimes(),
		Shard:           l.State.Samples.Shard,
		Codec:           cfg.Codec,
		Transport:       cfg.Transport,
		CanUseLocal:     l.Rule.Local && !takesLocalSteps && suitsLocalSteps,
		CanUseAutoCodec: cfg.Robust != "median" && gen.masks == nil && !l.IsPrivate(),
		FixedShares:     l.Parts.Fixed(),
		HasSets:         l.HasSets(),
	}

	// The costs of an urgent ring are guessed, and busy peers may have measured no time for more bytes.
	if costs := gen.comm.Costs(); costs != nil && !gen.urgent {
		if _, bandwidth := costs.Link(); bandwidth < input.MaxRate {
			slowdown.Bandwidth = bandwidth
		}
	}
	return slowdown
}
