package elastic

import (
	"os"
	samples "runtime/metrics"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/elastic/metrics"
	"github.com/ringrun/ringrun/membership"
)

// This file defines and collects the Status of a peer, which inspect.go serves and ringrun status prints.

// Status is the answer to GET /status: a snapshot of one peer. Times are in seconds.
type Status struct {
	ID        string            `json:"id"`
	Host      string            `json:"host"`
	PID       int               `json:"pid"`
	Epoch     uint64            `json:"epoch"` // of the view; 0: there is none yet
	Rank      int               `json:"rank"`
	Peers     []StatusPeer      `json:"peers"`            // of the view, in rank order
	Others    []string          `json:"others,omitempty"` // known addresses outside the view, which may have more peers of the run
	Transport string            `json:"transport"`
	Codec     string            `json:"codec"`
	Alike     []string          `json:"alike,omitempty"` // options that a newcomer must have too, as NAME=value; defaults are omitted
	Steps     uint64            `json:"steps"`           // committed
	StepTime  float64           `json:"step_time"`
	Phase     Phase             `json:"phase"`
	InPhase   float64           `json:"in_phase"`
	Bucket    int               `json:"bucket"`  // all-reduces started in this step
	Buckets   int               `json:"buckets"` // all-reduces in the previous step
	Spent     map[Phase]float64 `json:"spent"`
	Sent      uint64            `json:"sent"` // bytes, in this view
	Received  uint64            `json:"received"`
	Uptime    float64           `json:"uptime"`
	Memory    uint64            `json:"memory"`        // bytes that the Go runtime has mapped, and those of the process in ComputedBy
	PSS       uint64            `json:"pss,omitempty"` // bytes that the host pays for both: a page that n processes share counts 1/n; 0: unknown

	Pass     float64           `json:"pass"`            // compute time of a pass
	Why      string            `json:"why,omitempty"`   // what may slow this peer down
	Slow     []Slow            `json:"slow,omitempty"`  // the slow peers of the view
	Heard    map[string]uint64 `json:"heard,omitempty"` // the last heartbeat of each neighbour; see LastHeard
	Retries  uint64            `json:"retries"`
	Observed map[string]Number `json:"observed,omitempty"` // see Group.Observe
	Link     *StatusLink       `json:"link,omitempty"`
	Unkept   *Unkept           `json:"unkept,omitempty"` // output that the launcher could not log; nil: none
	StatusPart
}

// StatusPart is this peer's part in the steps, and in the ring.
type StatusPart struct {
	Share  float64            `json:"share,omitempty"`  // its fraction of the last step that it was in
	Shares map[string]float64 `json:"shares,omitempty"` // the fractions of all peers, in the same step
	Gain   float64            `json:"gain,omitempty"`   // how many times as long the slowest peer would compute with even shares
	Missed uint64             `json:"missed,omitempty"` // steps that the others made without this peer, which was late
	Routes []StatusRoute      `json:"routes,omitempty"` // of the links to the next peer and from the previous one
	Lapsed bool               `json:"lapsed,omitempty"` // the run wrote checkpoints, but no peer does any more

	// Bounded counts, by the ID of each peer, the steps in which this peer has seen its contribution scaled down;
	// see Config.Robust.
	Bounded map[string]uint64 `json:"bounded,omitempty"`
	// Outliers counts likewise the steps in which a contribution was far larger than the others', and was used
	// unchanged.
	Outliers map[string]uint64 `json:"outliers,omitempty"`

	Rows *StatusRows `json:"rows,omitempty"` // nil: no gradient has travelled as rows; see Config.Sparse

	// Set names the data of this peer, and Sets are all sets of the run; see Samples.Set.
	Set  string `json:"set,omitempty"`
	Sets []Set  `json:"sets,omitempty"`
	// Secure is Config.Secure.
	Secure int `json:"secure,omitempty"`
	// Privacy is what the set of this peer has spent; nil without Samples.Private.
	Privacy *PrivacySpent `json:"privacy,omitempty"`
}

// StatusRows counts the rows that have travelled in place of whole gradients.
type StatusRows metrics.Rows

// StatusLink is the speed of a link of the ring, as rank 0 has measured it to choose algorithms: the latency of
// a message, and bytes per second for a large vector. There is none if the peers share memory.
type StatusLink struct {
	Latency   float64 `json:"latency"`
	Bandwidth float64 `json:"bandwidth"`
	Packed    bool    `json:"packed,omitempty"` // gradients without a codec are compressed losslessly on it
}

// StatusRoute is the route of a link: shared memory (shm), TCP (tcp), WebRTC (rtc), or relayed by another
// peer (member).
type StatusRoute session.Route

// LastHeard formats a value of Status.Heard.
func LastHeard(word uint64) string { return stats.ParseActivity(word).String() }

// StatusPeer is one peer of the view.
type StatusPeer struct {
	ID   string `json:"id"`
	Addr string `json:"addr"`
}

// inspect returns this peer's Status, without Uptime and Unkept.
func (g *Group) inspect() Status {
	r := g.monitor.Read()
	s := Status{
		ID: g.id(), PID: g.cfg.partner.worker(), Rank: -1,
		Transport: g.cfg.Transport, Codec: g.cfg.Codec,
		Steps: r.Step, StepTime: r.StepTime, StatusPart: StatusPart{Share: r.Part, Shares: g.monitor.assignment.Load().shares(), Gain: r.Gain, Lapsed: g.disk.lapsed.Load()},
		Bucket: r.Bucket, Buckets: r.Buckets, Pass: g.monitor.PassTime().Seconds(), Why: g.monitor.Why(),
		Phase: Phase(r.Phase), InPhase: time.Since(r.Since).Seconds(), Spent: map[Phase]float64{},
	}
	s.Host, _ = os.Hostname()
	s.Alike = g.cfg.alikeEnv()
	s.Secure = g.cfg.Secure
	s.Privacy = g.monitor.privacy.Load()
	s.Sets = g.monitor.knownSets()
	if s.Sets != nil { // the name was set before these were published, and never changes
		s.Set = g.sampler.Local.Name
	}
	for _, p := range g.monitor.Slow() {
		s.Slow = append(s.Slow, Slow(p))
	}
	counted := g.monitor.Counted()
	s.Retries, s.Missed, s.Observed = counted.Retries, counted.Missed, map[string]Number{}
	s.Bounded = counted.Bounded
	s.Outliers = counted.Outliers
	if counted.Rows.Steps > 0 {
		s.Rows = (*StatusRows)(&counted.Rows)
	}
	for name, v := range counted.Observed {
		s.Observed[name] = Number(v)
	}
	for p, d := range r.Spent {
		s.Spent[Phase(p)] = d.Seconds()
	}
	if gen := g.current(); gen != nil {
		s.Epoch, s.Rank, s.Peers = gen.view.Epoch, gen.rank, statusPeers(gen.view)
		counts := gen.comm.Stats()
		s.Sent, s.Received = counts.Sent, counts.Received
		s.Heard = gen.comm.Heard()
		s.Routes = Routes(g)
		if k := gen.comm.Costs(); k != nil {
			latency, bandwidth := k.Link()
			s.Link = &StatusLink{latency.Seconds(), bandwidth, s.Codec == allreduce.Raw.Name() && gen.comm.Packs(usualBytes)}
		}
	}
	if v := g.newestView(); v.Epoch > s.Epoch { // its ring is about to open
		s.Epoch, s.Rank, s.Peers = v.Epoch, v.Rank(s.ID), statusPeers(v)
	}
	in := make(map[string]bool, len(s.Peers))
	for _, p := range s.Peers {
		in[p.Addr] = true
	}
	s.Others = slices.DeleteFunc(g.node().Others(), func(addr string) bool { return in[addr] })
	memory := []samples.Sample{{Name: "/memory/classes/total:bytes"}}
	samples.Read(memory)
	s.Memory = memory[0].Value.Uint64() + g.cfg.partner.resident()
	s.PSS = stats.ProportionalSize(os.Getpid()) + stats.ProportionalSize(g.cfg.partner.current())
	return s
}

// usualBytes is the typical size of a gradient bucket.
const usualBytes = 256 << 10

func statusPeers(v membership.View) []StatusPeer {
	peers := make([]StatusPeer, len(v.Peers))
	for i, p := range v.Peers {
		peers[i] = StatusPeer{p.ID, p.Addr}
	}
	return peers
}

// Routes returns the routes of this peer's links to the next peer of the ring and from the previous one. It may
// be called at any time.
func Routes(g *Group) (all []StatusRoute) {
	g.mu.Lock()
	s, gen := g.session, g.now
	g.mu.Unlock()
	if gen != nil {
		for _, r := range s.Routes(gen.view) {
			all = append(all, StatusRoute(r))
		}
	}
	return all
}
