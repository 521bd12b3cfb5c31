// Package event defines what can happen to a peer and its group. A peer emits an [Event] once; the table
// of kinds says, with a [Row] for each [Kind], whether it goes to the launcher, the black box and the page.
// [Note] and [Point] are what the page gets.
package event

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

// An Event is one thing that has happened. Its JSON is the line that a launcher reads;
// fields that a kind does not need are empty.
type Event struct {
	Kind  Kind     `json:"event"`
	ID    string   `json:"id"` // of the peer that emits it
	Addr  string   `json:"addr,omitempty"`
	Epoch uint64   `json:"epoch,omitempty"` // the view's number
	Rank  int      `json:"rank,omitempty"`
	Peers []string `json:"peers,omitempty"` // of the view, or those that the event is about
	Addrs []string `json:"addrs,omitempty"` // of the peers
	Left  []string `json:"left,omitempty"`  // those who were in the view before, and have asked to leave
	Steps uint64   `json:"steps,omitempty"` // committed
	Own   uint64   `json:"own,omitempty"`   // those that each peer has taken in them, if they are more
	// Retries is how many steps this peer had to reduce again.
	Retries uint64 `json:"retries,omitempty"`
	Group   string `json:"group,omitempty"` // in which the run has ended; see membership.End
	// Late is set if this peer failed only to find the others again.
	Late bool `json:"late,omitempty"`
	// Final is set if another peer in its place would fail likewise.
	Final  bool            `json:"final,omitempty"`
	Record json.RawMessage `json:"record,omitempty"` // a line of the audit
	Error  string          `json:"error,omitempty"`
	For    string          `json:"for,omitempty"` // a text; see the kinds
	Slow   *SlowPeer       `json:"slow,omitempty"`
	File   string          `json:"file,omitempty"`  // a checkpoint
	Count  int             `json:"count,omitempty"` // samples in the data, or peers that are wanted
	Commit

	// Not sent to the launcher.
	Value    int64  `json:"-"` // nanoseconds, or bytes
	Slack    int64  `json:"-"` // of Value
	Sent     uint64 `json:"-"` // bytes, over the ring of the view before
	Received uint64 `json:"-"`
}

// A Commit is what a committed step has consumed, and made of the state.
type Commit struct {
	Was   string `json:"was,omitempty"` // hash of the state before it
	Sum   string `json:"sum,omitempty"` // and after it
	Walk  int    `json:"walk,omitempty"`
	Taken []int  `json:"taken,omitempty"` // positions

	Hands  [][]int `json:"-"` // the same by rank
	Shares []int   `json:"-"` // that were to be dealt, by rank; nil: even ones
	Passes float64 `json:"-"` // of this peer
	Part   float64 `json:"-"` // of the samples of all that this peer had
	Gain   float64 `json:"-"` // how many times as long the slowest would have computed with even shares
}

// A SlowPeer computes slower than the others.
type SlowPeer struct {
	ID     string  `json:"id"`
	Factor float64 `json:"factor"` // of what the typical other peer takes
	Cause  string  `json:"cause"`
}

func (s SlowPeer) String() string {
	return fmt.Sprintf("%s computes %.1f times as long as the others (%s)", s.ID, s.Factor, s.Cause)
}

// Entry is the event as the black box keeps it.
func (e *Event) Entry() blackbox.Event {
	row := kinds[e.Kind]
	out := blackbox.Event{Kind: row.Box, Epoch: e.Epoch, Step: e.Steps, Peers: e.Peers, Text: cmp.Or(e.Error, e.For), Value: e.Value, Slack: e.Slack}
	switch {
	case e.Kind == Listening:
		out.Peer, out.Text = e.ID, e.Addr
	case e.Kind == Retried:
		out.Step++ // the one that is made again
	case row.about() && len(e.Peers) > 0:
		out.Peer, out.Peers = e.Peers[0], nil
	}
	return out
}

// A Kind says what has happened. Launchers and pages know events by these words.
type Kind string

const (
	// Of this peer.
	Began     Kind = "began"
	Joining   Kind = "joining"   // the program has called elastic.Run, and this peer looks for its group
	Listening Kind = "listening" // Addr; under a new ID if it has joined again
	Taken     Kind = "taken"     // For, at Addr: another process listens there
	Page      Kind = "page"      // Addr, where browsers see the run
	Metrics   Kind = "metrics"   // Addr, where Prometheus may ask
	Restored  Kind = "restored"  // File, Steps
	Saved     Kind = "checkpoint"
	Unsaved   Kind = "no checkpoint"
	Draining  Kind = "draining"
	Ending    Kind = "ending" // this peer is asked to end, or is being killed
	Lapse     Kind = "lapse"  // this process did not run for Value ns
	Panicked  Kind = "panic"
	Logged    Kind = "log"

	// What is noted now and then.
	Steps  Kind = "steps"
	Memory Kind = "memory" // Value bytes
	Clock  Kind = "clock"  // that of Peers[0] is ahead by Value ns, give or take Slack

	// What the node notices of the group: the words of membership.What.
	Wanted    Kind = "wanted"
	Suspected Kind = "suspected"
	Proven    Kind = "proven"
	Proposed  Kind = "proposed"
	LeftOut   Kind = "left out"
	Paused    Kind = "paused"
	Resumed   Kind = "resumed"

	// Views and their rings.
	View       Kind = "view"      // Epoch, Peers, Addrs, Left: the peers have agreed on it
	RingOpen   Kind = "ring"      // of Epoch
	RingFailed Kind = "no ring"   // of Epoch
	Entered    Kind = "entered"   // Epoch, Peers, Left: its ring is in use
	Few        Kind = "few"       // Epoch, Peers; Count are wanted
	WentOn     Kind = "went on"   // Steps is the first of Epoch
	Broken     Kind = "broken"    // the ring of Epoch
	Silent     Kind = "silent"    // Peers[0] is given up: no heartbeat came from it
	Slow       Kind = "slow"      // Slow computes slower than the others
	Recovered  Kind = "recovered" // Slow is no longer slow
	Behind     Kind = "behind"    // the run is slower than its fastest peer alone; For says why, and what helps

	// Steps.
	Step     Kind = "step"     // is committed: Commit
	Retried  Kind = "retry"    // the step after Steps is reduced again
	Stalled  Kind = "stalled"  // the step after Steps waits for Peers; For says what they do
	Diverged Kind = "diverged" // the state of Peers differs from the others'
	Spoiled  Kind = "spoiled"  // gradients were not finite; For says whose, and what came of it
	Audit    Kind = "audit"    // Record
	Travels  Kind = "travels"  // gradients are sent in another way from now on; For says how, and why

	// The end.
	Complete Kind = "complete" // this peer has all steps, though training may not have returned
	Again    Kind = "again"    // the program goes on after all
	Idle     Kind = "idle"     // this peer has resumed where the run ends; For says what it was asked to do
	Lingers  Kind = "lingers"  // all steps are done, and the peers wait for Peers
	Done     Kind = "done"
	Drained  Kind = "drained" // this peer has left between two steps: it was asked to, or its loop has ended
	Over     Kind = "over"    // the run has ended without this peer
	Failed   Kind = "failed"
)

// A Row says where the events of a kind go, and how an autopsy shows them.
type Row struct {
	Line bool          // launchers read it
	Page bool          // pages list it
	Box  blackbox.Kind // what it is in a black box; "": it is not kept there

	// Say is the sentence in the timeline of an autopsy: {peer}, {peers}, {epoch}, {step},
	// {text}, {why} (": " and the text, if there is one), {time}, {slack} and {size} stand
	// for what the event has.
	Say string
	// Weight is how much it matters there. 3: a fault; 2: its consequences; 1: other
	// events; 0: details.
	Weight int
}

// kinds has a row for each kind of event. A new kind needs a row here, and code that emits it.
var kinds = map[Kind]Row{
	Began:     {Box: blackbox.Began, Say: "started{why}", Weight: 1},
	Listening: {Line: true, Box: blackbox.Named, Say: "listens at {text}", Weight: 1},
	Joining:   {Line: true},
	Taken:     {Line: true},
	Page:      {Line: true},
	Metrics:   {Line: true},
	Restored:  {Line: true, Page: true},
	Saved:     {Line: true, Page: true, Box: blackbox.Checkpoint, Say: "checkpoint after step {step}", Weight: 1},
	Unsaved:   {Box: blackbox.Checkpoint, Say: "no checkpoint after step {step}{why}", Weight: 2},
	Draining:  {Line: true, Box: blackbox.Draining, Say: "was asked to leave", Weight: 2},
	Ending:    {Line: true, Box: blackbox.Asked, Say: "was asked to end {text}", Weight: 2},
	Lapse:     {Box: blackbox.Lapse, Say: "did not run for {time}", Weight: 2},
	Panicked:  {Box: blackbox.Panicked, Say: "panicked{why}", Weight: 2},
	Logged:    {Box: blackbox.Log, Say: "{text}"},

	Steps:  {Box: blackbox.Steps, Say: "step {step}"},
	Memory: {Box: blackbox.Memory, Say: "has {size} of memory"},
	Clock:  {Box: blackbox.Clock, Say: "the clock of {peer} is {time} ahead, give or take {slack}"},

	Wanted:    {Box: blackbox.Wanted, Say: "another view than {epoch} is wanted{why}", Weight: 1},
	Suspected: {Box: blackbox.Suspect, Say: "{peer} does not answer", Weight: 1},
	Proven:    {Box: blackbox.Dead, Say: "{peer} is proven dead", Weight: 2},
	Proposed:  {Box: blackbox.Proposed, Say: "{peer} proposes the next view"},
	LeftOut:   {Box: blackbox.Excluded, Say: "learns that the others went on without it", Weight: 2},
	Paused:    {Box: blackbox.Paused, Say: "waits{why}", Weight: 2},
	Resumed:   {Box: blackbox.Resumed, Say: "need not wait any more", Weight: 2},

	View:       {Line: true, Box: blackbox.View, Say: "view {epoch}: {peers}", Weight: 2},
	RingOpen:   {Box: blackbox.RingOpen, Say: "the ring of view {epoch} is open", Weight: 1},
	RingFailed: {Box: blackbox.RingFailed, Say: "the ring of view {epoch} does not open{why}", Weight: 2},
	Entered:    {Page: true},
	Few:        {Line: true, Page: true},
	WentOn:     {Box: blackbox.WentOn, Say: "made step {step}, the first of view {epoch}", Weight: 2},
	Broken:     {Line: true, Page: true, Box: blackbox.RingBroke, Say: "the ring of view {epoch} broke{why}", Weight: 2},
	Silent:     {Line: true, Page: true, Box: blackbox.Silent, Say: "{peer} is silent{why}", Weight: 2},
	Slow:       {Line: true, Page: true},
	Recovered:  {Line: true, Page: true},
	Behind:     {Line: true, Page: true},

	Step:     {Line: true},
	Retried:  {Line: true, Page: true, Box: blackbox.Retried, Say: "reduces step {step} again{why}", Weight: 1},
	Stalled:  {Line: true, Page: true, Box: blackbox.Stalled, Say: "step {next} waits for {text}", Weight: 2},
	Diverged: {Line: true, Page: true, Box: blackbox.Diverged, Say: "peers differ{why}", Weight: 2},
	Spoiled:  {Line: true},
	Audit:    {Line: true},
	Travels:  {Line: true},

	Complete: {Line: true},
	Again:    {Line: true},
	Idle:     {Line: true},
	Lingers:  {Line: true},
	Done:     {Line: true, Box: blackbox.Done, Say: "done after step {step}", Weight: 1},
	Drained:  {Line: true, Page: true, Box: blackbox.Drained, Say: "left after step {step}", Weight: 1},
	Over:     {Line: true, Box: blackbox.Over, Say: "came back{why}", Weight: 2},
	Failed:   {Line: true, Box: blackbox.Failed, Say: "ends with an error{why}", Weight: 2},
}

// Row returns the row of the kind.
func (k Kind) Row() Row { return kinds[k] }

// Ends reports whether this is the last event of a peer.
func (k Kind) Ends() bool { return k == Done || k == Drained || k == Over || k == Failed }

// about reports whether the event is about one peer, and not about several.
func (r Row) about() bool { return strings.Contains(r.Say, "{peer}") }

// Sentence returns the text and the weight of an entry of a black box. An unknown kind counts as a line
// of the log.
func Sentence(e blackbox.Event) (text string, weight int) {
	row := Row{Say: string(e.Kind) + "{why}"}
	for k, r := range kinds {
		if r.Box == e.Kind && (k != Saved || e.Text == "") && (k != Unsaved || e.Text != "") {
			row = r
		}
	}
	why := ""
	if e.Text != "" {
		why = ": " + e.Text
	}
	return strings.NewReplacer("{peer}", e.Peer, "{peers}", strings.Join(e.Peers, " "), "{epoch}", fmt.Sprint(e.Epoch),
		"{step}", fmt.Sprint(e.Step), "{next}", fmt.Sprint(e.Step+1), "{text}", e.Text, "{why}", why,
		"{time}", Short(time.Duration(e.Value)).String(), "{slack}", Short(time.Duration(e.Slack)).String(),
		"{size}", Size(uint64(max(e.Value, 0)))).Replace(row.Say), row.Weight
}

// Short rounds a time to two or three digits.
func Short(d time.Duration) time.Duration {
	switch {
	case d < 0:
		return -Short(-d)
	case d >= 10*time.Second:
		return d.Round(time.Second)
	case d >= time.Second:
		return d.Round(100 * time.Millisecond)
	case d >= 10*time.Millisecond:
		return d.Round(time.Millisecond)
	}
	return d.Round(10 * time.Microsecond)
}

// InUse says how much memory a process has had, and how much it may have if that is not 0.
func InUse(bytes, limit uint64) string {
	if limit == 0 {
		return Size(bytes) + " in use"
	}
	return fmt.Sprintf("%s in use, the limit is %s", Size(bytes), Size(limit))
}

// Size is a number of bytes as people read it.
func Size(n uint64) string {
	switch f := float64(n); {
	case f >= 1e9:
		return fmt.Sprintf("%.1f GB", f/1e9)
	case f >= 1e6:
		return fmt.Sprintf("%.0f MB", f/1e6)
	default:
		return fmt.Sprintf("%.0f kB", f/1e3)
	}
}

// A Note is one change of the group as pages list it: what a peer answers to GET /glance.
// Its kinds are those that elastic.Event names.
type Note struct {
	Number uint64   `json:"number"` // counts those of one peer, from 1
	Time   int64    `json:"time"`   // milliseconds since 1970, by the peer's clock
	Kind   string   `json:"kind"`
	Peer   string   `json:"peer,omitempty"` // the peer that reported it first, in a page's list
	Epoch  uint64   `json:"epoch,omitempty"`
	Step   uint64   `json:"step,omitempty"` // committed before
	Was    []string `json:"was,omitempty"`  // the peers of the view before
	Peers  []string `json:"peers,omitempty"`
	Joined []string `json:"joined,omitempty"`
	Lost   []string `json:"lost,omitempty"`
	Left   []string `json:"left,omitempty"` // after they had said so
	Text   string   `json:"text,omitempty"`
}

// A Point is how a run went for about a second, or for a step that took longer. Pages draw
// points as charts.
type Point struct {
	Time     int64               `json:"time"` // of its end: milliseconds since 1970, by the peer's clock
	Step     uint64              `json:"step"`
	Steps    float64             `json:"steps"`              // by the second
	Samples  float64             `json:"samples"`            // likewise, of all peers
	Observed map[string]*float64 `json:"observed,omitempty"` // by the program; nil: NaN or infinite
}

// Compare fills in Was, Joined, Left and Lost, given the view before and the peers that asked to leave.
func (n *Note) Compare(was, leaving []string) {
	n.Was = was
	before, now, leaves := setOf(was), setOf(n.Peers), setOf(leaving)
	for _, id := range was {
		switch {
		case now[id]:
		case leaves[id]:
			n.Left = append(n.Left, id)
		default:
			n.Lost = append(n.Lost, id)
		}
	}
	for _, id := range n.Peers {
		if !before[id] {
			n.Joined = append(n.Joined, id)
		}
	}
}

func setOf(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}

// Percent writes the shares that peers have of a step such that those of the peers listed add up
// to 100. Shares are rounded to whole numbers, or to tenths where one would vanish. A peer that
// is not in the step is not in the result either.
func Percent(shares map[string]float64, peers []string) map[string]string {
	total, least := 0.0, 1.0
	var in []string
	for _, id := range peers {
		if s, ok := shares[id]; ok {
			in = append(in, id)
			if total += s; s > 0 {
				least = min(least, s)
			}
		}
	}
	text := make(map[string]string, len(in))
	if total <= 0 {
		return text
	}
	digits, units := 0, 100.0
	if least/total < 0.01 {
		digits, units = 1, 1000
	}
	whole, rest := map[string]float64{}, map[string]float64{}
	left := int(units)
	for _, id := range in {
		whole[id], rest[id] = math.Modf(shares[id]/total*units + 1e-9)
		left -= int(whole[id])
	}
	slices.SortStableFunc(in, func(a, b string) int { return cmp.Compare(rest[b], rest[a]) })
	for i, id := range in {
		n := whole[id]
		if i < left { // the largest remainders are rounded up
			n++
		}
		text[id] = strconv.FormatFloat(n*100/units, 'f', digits, 64)
	}
	return text
}

// Blocking returns the peers for which a step waits: those that compute or do not answer, if all others have been
// reducing or waiting for a second. of returns the ID of a peer, its phase ("" if it does not answer), and its
// seconds in that phase.
func Blocking[T any](peers []T, of func(T) (id, phase string, seconds float64)) (ids []string) {
	for _, p := range peers {
		switch id, phase, seconds := of(p); {
		case phase == "in reserve": // no step needs it
		case phase != "reducing" && phase != "waiting":
			ids = append(ids, id)
		case seconds < 1:
			return nil
		}
	}
	if len(ids) == len(peers) {
		return nil
	}
	return ids
}
