package elastic

import (
	"os"
	samples "runtime/metrics"
	"slices"
	"time"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/elastic/internal/metrics"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/membership"
)

// This file defines and collects the Status of a peer, which inspect.go serves and ringrun status prints.

// Status is for monitoring tools: it is a snapshot of one peer, the response to GET /status. Times are in seconds.
type Status struct {
	// ID is the peer's ID.
	ID string `json:"id"`
	// Host is the host name that the operating system reports.
	Host string `json:"host"`
	// PID is the ID of the worker process.
	PID int `json:"pid"`
	// Epoch is the number of the view, or 0 before the first view.
	Epoch uint64 `json:"epoch"`
	// Rank is the peer's index in the view, or -1 before the first view.
	Rank int `json:"rank"`
	// Peers are the peers of the view, in rank order.
	Peers []StatusPeer `json:"peers"`
	// Others are known addresses outside the view, at which there may be more peers of the run.
	Others []string `json:"others,omitempty"`
	// Transport is Config.Transport.
	Transport string `json:"transport"`
	// Codec is Config.Codec.
	Codec string `json:"codec"`
	// Alike lists the options that a newcomer must have too, as NAME=value. Defaults are omitted.
	Alike []string `json:"alike,omitempty"`
	// Steps is the number of committed steps.
	Steps uint64 `json:"steps"`
	// StepTime is the duration of recent steps.
	StepTime float64 `json:"step_time"`
	// Phase is the peer's current activity.
	Phase Phase `json:"phase"`
	// InPhase is the time since that phase began.
	InPhase float64 `json:"in_phase"`
	// Bucket is the number of all-reduces started in this step.
	Bucket int `json:"bucket"`
	// Buckets is the number of all-reduces in the previous step.
	Buckets int `json:"buckets"`
	// Spent is the total time spent in each phase.
	Spent map[Phase]float64 `json:"spent"`
	// Sent is the number of bytes sent in this view.
	Sent uint64 `json:"sent"`
	// Gathered is the part of Sent that a wrapped loop has sent in the middle of its passes, such as the factors of gradients.
	Gathered uint64 `json:"gathered,omitempty"`
	// Received is the number of bytes received in this view.
	Received uint64 `json:"received"`
	// Uptime is the time since Run was called.
	Uptime float64 `json:"uptime"`
	// Memory is the number of bytes that the Go runtime has mapped, plus the resident memory of the process given to
	// ComputedBy.
	Memory uint64 `json:"memory"`
	// PSS is the proportional set size of both processes in bytes, or 0 if it is unknown. A page that n processes
	// share counts 1/n.
	PSS uint64 `json:"pss,omitempty"`

	// Pass is the compute time of one pass.
	Pass float64 `json:"pass"`
	// Why names a likely cause if something slows this peer down.
	Why string `json:"why,omitempty"`
	// Slow lists the slow peers of the view.
	Slow []Slow `json:"slow,omitempty"`
	// Heard maps each neighbour's ID to its last heartbeat, which LastHeard formats.
	Heard map[string]uint64 `json:"heard,omitempty"`
	// Retries counts the steps that were reduced again because a ring broke.
	Retries uint64 `json:"retries"`
	// Observed has the latest values passed to Group.Observe, by name.
	Observed map[string]Number `json:"observed,omitempty"`
	// Link is the measured speed of the ring's links, or nil if there is no measurement.
	Link *StatusLink `json:"link,omitempty"`
	// Unkept describes output that the launcher could not log, or is nil if there is none.
	Unkept *Unkept `json:"unkept,omitempty"`
	// StatusPart has the remaining fields.
	StatusPart
}

// StatusPart is the part of a Status that describes the peer's role in the steps and in the ring.
type StatusPart struct {
	// Share is the peer's fraction of the last step in which it took part.
	Share float64 `json:"share,omitempty"`
	// Shares has the fractions of all peers in that step, by ID.
	Shares map[string]float64 `json:"shares,omitempty"`
	// Gain is how many times as long the slowest peer would compute with even shares.
	Gain float64 `json:"gain,omitempty"`
	// Missed counts the steps that the other peers took without this peer because it was late.
	Missed uint64 `json:"missed,omitempty"`
	// Routes describes the links to the next peer of the ring and from the previous one.
	Routes []StatusRoute `json:"routes,omitempty"`
	// Lanes has the number of TCP connections, by ID, of each peer to which this one sends over more than one.
	Lanes map[string]int `json:"lanes,omitempty"`
	// Lapsed reports that the run used to write checkpoints, but none of its current peers does.
	Lapsed bool `json:"lapsed,omitempty"`
	// LastCheckpoint is CheckpointDue while the peer would write a checkpoint before it leaves, and CheckpointWriting while it does.
	LastCheckpoint string `json:"last_checkpoint,omitempty"`
	// Unsaved says what is lost, if that has failed.
	Unsaved string `json:"unsaved,omitempty"`

	// Bounded counts, by the ID of each peer, the steps in which this peer has seen its contribution scaled down;
	// see Config.Robust.
	Bounded map[string]uint64 `json:"bounded,omitempty"`
	// Outliers counts likewise the steps in which a contribution was far larger than the others', and was used
	// unchanged.
	Outliers map[string]uint64 `json:"outliers,omitempty"`

	// Rows counts the gradient rows that were sent in place of dense gradients, or is nil if none were; see
	// Config.Sparse.
	Rows *StatusRows `json:"rows,omitempty"`

	// Set is the name of this peer's data set; see Samples.Set.
	Set string `json:"set,omitempty"`
	// Sets lists all named sets of the run.
	Sets []Set `json:"sets,omitempty"`
	// Secure is the least number of sets in a masked sum, or 0 if the sums are open; see Config.Secure.
	Secure int `json:"secure,omitempty"`
	// Privacy is how much of its privacy budget this peer's set has spent. It is nil without Samples.Private.
	Privacy *PrivacySpent `json:"privacy,omitempty"`

	// Trained is the work of all peers in the steps that this peer has committed, in Unit.
	Trained uint64 `json:"trained,omitempty"`
	// Unit is "samples", or "batches" if the program cuts its own batches. It is empty while Trained is 0.
	Unit string `json:"unit,omitempty"`
}

// StatusRows is the part of a Status that counts the rows sent in place of dense gradients.
type StatusRows metrics.Rows

// StatusLink is the part of a Status that gives the speed of a link of the ring, as rank 0 has measured it to
// choose algorithms. There is none if the peers share memory.
type StatusLink struct {
	// Latency is the latency of a message, in seconds.
	Latency float64 `json:"latency"`
	// Bandwidth is the throughput for a large vector, in bytes per second.
	Bandwidth float64 `json:"bandwidth"`
	// Packed reports that gradients without a codec are compressed losslessly on this link.
	Packed bool `json:"packed,omitempty"`
}

// StatusRoute is the route of a link: shared memory (shm), TCP (tcp), WebRTC (rtc), or relayed by another
// peer (member).
type StatusRoute session.Route

// LastHeard is for monitoring tools: it formats a value of Status.Heard as the activity of the heartbeat's sender.
func LastHeard(word uint64) string { return stats.ParseActivity(word).String() }

// StatusPeer is one peer of the view in a Status.
type StatusPeer struct {
	// ID is the peer's ID.
	ID string `json:"id"`
	// Addr is its address, as host:port.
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
	g.describeLastCheckpoint(&s)
	s.Alike = g.cfg.alikeEnv()
	s.Trained = g.monitor.work.trained.Load()
	if s.Trained > 0 {
		s.Unit = g.monitor.work.unit()
	}
	s.Secure = max(g.cfg.Secure, int(g.monitor.leastSets.Load()))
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
		counts := gen.traffic()
		s.Sent, s.Received = counts.Sent, counts.Received
		s.Gathered = gen.addDuplicates(allreduce.Stats{}).Sent
		s.Heard = gen.comm.Heard()
		s.Routes = Routes(g)
		s.Lanes = g.lanes()
		s.Link = g.statusLink(gen)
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

// statusLink returns the measured speed of a ring's links, or nil.
func (m *member) statusLink(gen *generation) *StatusLink {
	costs := gen.comm.Costs()
	if costs == nil {
		return nil
	}
	latency, bandwidth := costs.Link()
	return &StatusLink{latency.Seconds(), bandwidth, m.cfg.Codec == allreduce.Raw.Name() && gen.comm.Packs(usualBytes)}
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

// lanes returns Status.Lanes. It must not be called before the first ring has opened.
func (g *Group) lanes() map[string]int {
	g.mu.Lock()
	s := g.session
	g.mu.Unlock()
	return s.Lanes()
}

// Routes is for benchmarks and monitoring tools: it returns the routes of this peer's links to the next peer of
// the ring and from the previous one. It may be called at any time.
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
