package elastic

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/shares"
	"github.com/ringrun/ringrun/elastic/internal/stats"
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

	alone       shares.Alone
	steps, sent uint64 // at the last compareAlone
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

func (s *speeds) afterShare(_ context.Context, gen *generation, _ []status, _ bool) error {
	if s.sinceLast = 0; !gen.participants.complete() || s.m.sampler.Parts.Idle != nil { // the next report may be the only one for a while
		s.sinceLast = speedTime
	}
	return nil
}

func (s *speeds) afterCatchUp(*generation) { s.sinceLast = speedTime }

// fillReport appends one word per rank if speeds are due: this peer's speed at its rank, and zeros elsewhere.
func (s *speeds) fillReport(gen *generation, _ *report, words []uint64) []uint64 {
	if s.sinceLast < speedTime {
		return words
	}
	s.sinceLast = 0
	all := make([]uint64, len(gen.view.Peers))
	speed := s.m.monitor.Speed()
	speed.Busy = s.m.cfg.load()*float64(ring.Processors()) > float64(2*len(all)+2) // other processes want the processors
	all[gen.rank] = speed.Word()
	return append(words, all...)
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
	if parts := &m.sampler.Parts; parts.Idle == nil {
		parts.Observe(m.sampler.State, took, pace)
		s.own = parts.ShardTimes()[gen.rank]
		m.monitor.CompareSpeed(ids(gen.view), parts.ShardTimes(), s.last)
		if m.sampler.State != nil {
			s.compareAlone(gen)
		}
	}
	return words[n:], nil
}

// compareAlone warns when the peers together are slower than the fastest of them alone, and suggests a remedy.
func (s *speeds) compareAlone(gen *generation) {
	m, l := s.m, &s.m.sampler
	known, pace := l.Parts.ShardTimes(), l.Parts.StepTime
	steps, sent := l.Steps-s.steps, gen.comm.Stats().Sent
	bytes := (sent - min(s.sent, sent)) / max(steps, 1)
	s.steps, s.sent = l.Steps, sent
	fastest := 0
	for r, ns := range known {
		if ns < known[fastest] {
			fastest = r
		}
	}
	shard := float64(l.State.Samples.Shard)
	one := time.Duration(float64(l.State.Size()) / shard * float64(known[fastest]))
	if steps > maxInterval || len(known) == 1 || !s.alone.Update(time.Duration(steps)*pace, pace, one) {
		return
	}
	b := slowdown{peer: gen.view.Peers[fastest].ID, step: pace, alone: one, bytes: bytes, raw: m.cfg.Codec == allreduce.Raw.Name(),
		local: l.Rule.Local && !l.Flush.Carries && l.State.Samples.Local != AutoLocal, even: l.Parts.Fixed()}
	for r, n := range l.Parts.Of(l.State, len(known)) {
		took := time.Duration(float64(n*l.State.Local()) / shard * float64(known[r]))
		if took > b.last {
			b.last, b.slowest = took, gen.view.Peers[r].ID
		}
	}
	if k := gen.comm.Costs(); k != nil {
		b.latency, b.bandwidth = k.Link()
	}
	what := b.String()
	m.emit(event.Event{Kind: event.Behind, Steps: l.Steps, For: what})
	if gen.rank == 0 {
		m.monitor.Warn(what)
	}
}

// A slowdown is the data for the warning of compareAlone.
type slowdown struct {
	peer        string        // the fastest
	step, alone time.Duration // time of a step now, and on that peer alone
	slowest     string        // the peer that computes longest in a step…
	last        time.Duration // …and for how long
	bytes       uint64        // that a peer sends in a step
	latency     time.Duration // of a link
	bandwidth   float64       // bytes a second; 0: peers share memory
	raw         bool          // there is no codec
	local       bool          // the program can take local steps, and takes few or none
	even        bool          // shares do not follow the speed of peers, though they could
}

func (b slowdown) String() string {
	s := fmt.Sprintf("together the peers are %.1f times slower than %s alone would be: a step takes %v", float64(b.step)/float64(b.alone), b.peer, event.Short(b.step))
	if 2*b.last > b.step {
		s += fmt.Sprintf(", and for %v of that all wait for %s to compute", event.Short(b.last), b.slowest)
		if b.even {
			return s + ". With -shares auto it gets fewer samples"
		}
		return s + ". Without that peer the run is faster"
	}
	s += fmt.Sprintf(", and for %v of that gradients travel", event.Short(b.step-b.last))
	if b.bandwidth == 0 {
		return s + " or peers wait for a processor. Fewer peers help, or a larger batch"
	}
	s += fmt.Sprintf(": %s from each peer, over links of %.3g Mbit/s and %v", event.Size(b.bytes), b.bandwidth*8/1e6, event.Short(b.latency))
	var helps []string
	if b.local {
		helps = append(helps, "-local auto (peers take steps of their own in between)")
	}
	if b.raw && float64(b.bytes)/b.bandwidth > (b.step-b.last).Seconds()/10 {
		helps = append(helps, "-codec auto (fewer bytes)")
	}
	if helps == nil {
		helps = []string{"a larger batch", "fewer peers"}
	}
	return s + ". What helps: " + strings.Join(helps, ", or ")
}
