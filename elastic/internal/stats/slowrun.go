package stats

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// Diagnosis of a run that is slower than its fastest peer alone would be. Each peer keeps an Account of where the time
// of its steps goes. The peers combine their accounts into Extremes, and a Slowdown names the cause that these
// support, and the remedies that fit it. If they support none, there is no warning.

// An Account sums up this peer's steps since some moment. The zero Account begins with the first step that is added.
type Account struct {
	first, last Totals
	steps       int
	samples     int           // of all peers
	leastWait   time.Duration // of any one step
}

// Totals are the cumulative counters of a peer at the end of a step.
type Totals struct {
	At        time.Time
	Computing time.Duration // in the program's loop
	Paused    time.Duration // the part of Computing that usual passes do not explain, as for an evaluation
	Applying  time.Duration // for the update, checksums and checkpoints
	Waiting   time.Duration // for collectives, and so for other peers
	Sent      uint64        // bytes, without those that stay within a host or site
	Rows      uint64        // sent in place of whole gradients
}

// Totals returns this peer's counters. The caller fills in Sent.
func (w *Stats) Totals() Totals {
	w.eventCounts.mu.Lock()
	rows := w.eventCounts.Rows.Total
	w.eventCounts.mu.Unlock()

	m := w.Meter
	m.mu.Lock()
	defer m.mu.Unlock()
	return Totals{
		At:        m.since,
		Computing: m.spent[Computing],
		Paused:    m.paused,
		Applying:  m.spent[Applying],
		Waiting:   m.spent[Reducing] + m.spent[Waiting],
		Rows:      rows,
	}
}

// Add records the end of a step in which the peers together have used so many samples.
func (a *Account) Add(now Totals, samples int) {
	if a.first.At.IsZero() {
		*a = Account{first: now, last: now, leastWait: math.MaxInt64}
		return
	}

	a.steps++
	a.samples += samples
	a.leastWait = min(a.leastWait, now.Waiting-a.last.Waiting)
	a.last = now
}

// Restart begins a new account with the end of the last step.
func (a *Account) Restart() { *a = Account{first: a.last, last: a.last, leastWait: math.MaxInt64} }

// Circumstances are what a peer knows about its place in the run.
type Circumstances struct {
	Rank     int
	Emulated bool    // it has Config.Link
	Remote   bool    // one of its links leaves its host
	Crowded  bool    // its host has more peers than processors
	Starved  float64 // see Stats.Starved
}

// The indices of Extremes. Durations and amounts are means per step, unless the name says otherwise.
const (
	longestAccount   = iota
	fewestStepsTotal // complemented, like all minima
	stepTime
	stepSamples
	longestPasses // with the rank
	shortestPasses
	longestPause
	longestApplying
	shortestWait
	shortestWaitOfAStep
	longestStarved     // with the rank, and whether its host is crowded
	longestStarvedIdle // the part that cannot have fallen into computing or applying
	mostSent
	anyRows
	anyEmulated
	anyRemote

	// ExtremeWords is the length of Extremes.
	ExtremeWords
)

// Extremes are the greatest or least values in the accounts of all peers: the maximum of their Words, word by word.
type Extremes [ExtremeWords]uint64

// Words returns this peer's contribution to the Extremes.
func (a *Account) Words(c Circumstances) (x Extremes) {
	x[fewestStepsTotal] = ^uint64(a.steps)
	if a.steps == 0 {
		return x
	}

	steps := time.Duration(a.steps)
	elapsed := a.last.At.Sub(a.first.At)
	computing := (a.last.Computing - a.first.Computing) / steps
	paused := min((a.last.Paused-a.first.Paused)/steps, computing)
	applying := (a.last.Applying - a.first.Applying) / steps
	starved := time.Duration(min(c.Starved, 1) * float64(elapsed/steps))

	x[longestAccount] = uint64(elapsed)
	x[stepTime] = uint64(elapsed / steps)
	x[stepSamples] = uint64(a.samples / a.steps)
	x[longestPasses] = withPeer(computing-paused, c)
	x[shortestPasses] = ^uint64(computing - paused)
	x[longestPause] = uint64(paused)
	x[longestApplying] = uint64(applying)
	x[shortestWait] = ^uint64((a.last.Waiting - a.first.Waiting) / steps)
	x[shortestWaitOfAStep] = ^uint64(a.leastWait)
	x[longestStarved] = withPeer(starved, c)
	x[longestStarvedIdle] = uint64(max(starved-computing-applying, 0))
	x[mostSent] = (a.last.Sent - a.first.Sent) / uint64(a.steps)
	x[anyRows] = a.last.Rows - a.first.Rows
	x[anyEmulated] = bit(c.Emulated)
	x[anyRemote] = bit(c.Remote)
	return x
}

// withPeer packs a duration and the peer that has measured it into a word that sorts by the duration:
//
//	+--------------+------+---------+
//	| microseconds | rank | crowded |
//	+--------------+------+---------+
//	  43             20     1         bits
func withPeer(d time.Duration, c Circumstances) uint64 {
	return uint64(d.Microseconds())<<21 | uint64(c.Rank)<<1 | bit(c.Crowded)
}

func parseWithPeer(word uint64) (d time.Duration, rank int, crowded bool) {
	return time.Duration(word>>21) * time.Microsecond, int(word >> 1 & (1<<20 - 1)), word&1 == 1
}

func bit(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

// An account is judged when it covers accountTime and accountSteps.
const (
	accountTime  = 10 * time.Second
	accountSteps = 2
)

// Complete reports whether the accounts cover enough to be judged.
func (x Extremes) Complete() bool {
	return x.Elapsed() >= accountTime && ^x[fewestStepsTotal] >= accountSteps
}

// Elapsed returns the time that the accounts cover.
func (x Extremes) Elapsed() time.Duration { return time.Duration(x[longestAccount]) }

// Step returns the mean time of a step.
func (x Extremes) Step() time.Duration { return time.Duration(x[stepTime]) }

// A Slowdown has the measurements of a run, and the options that it could change.
type Slowdown struct {
	Extremes
	Peers      []string // by rank
	ShardTimes []int64  // ns per shard, by rank; 0: unknown
	Shard      int      // samples

	Codec, Transport string  // as in Config
	Bandwidth        float64 // of the links in bytes a second; 0: not measured
	CanUseLocal      bool    // the program can take local steps, and takes none
	CanUseAutoCodec  bool    // the other options allow the codec auto
	FixedShares      bool    // shares do not follow the speed of peers, though they could
	HasSets          bool    // peers hold data of their own, so the run cannot do without them
}

// Alone estimates the time of a step on the fastest peer alone, or returns 0. That peer would compute all samples, and
// still have to update, write checkpoints and evaluate.
func (s Slowdown) Alone() time.Duration {
	passes := s.allPasses()
	if passes == 0 {
		return 0
	}
	return passes + time.Duration(s.Extremes[longestApplying]+s.Extremes[longestPause])
}

// allPasses returns the time that the fastest peer needs for all samples of a step.
func (s Slowdown) allPasses() time.Duration {
	shards := float64(s.Extremes[stepSamples]) / float64(s.Shard)
	return time.Duration(shards * float64(s.ShardTimes[s.fastest()]))
}

// fastest returns the rank with the shortest known time for a shard.
func (s Slowdown) fastest() (rank int) {
	for r, ns := range s.ShardTimes {
		if ns > 0 && (ns < s.ShardTimes[rank] || s.ShardTimes[rank] == 0) {
			rank = r
		}
	}
	return rank
}

// Warning describes the slowdown. It returns "" unless one cause accounts for half of the lost time.
func (s Slowdown) Warning() string {
	step := s.Step()
	alone := s.Alone()
	passes, _, _ := parseWithPeer(s.Extremes[longestPasses])
	lostToPeer := passes - s.allPasses()
	waiting := s.commonWait()
	if alone == 0 || step <= alone || 2*max(lostToPeer, waiting) < step-alone {
		return ""
	}

	text := fmt.Sprintf("together the peers are %.1f times slower than %s alone would be: a step takes %v",
		float64(step)/float64(alone), s.Peers[s.fastest()], event.Short(step))
	starved, _, _ := parseWithPeer(s.Extremes[longestStarved])
	switch {
	case lostToPeer > waiting:
		return text + s.slowPeer()
	case s.Extremes[anyRemote]+s.Extremes[anyEmulated] > 0:
		return text + s.slowLinks(waiting) + s.whereToLook(waiting)
	case 2*starved >= waiting:
		return text + s.lackOfProcessors()
	}
	return text + s.slowSum(waiting)
}

// commonWait returns the time of a step in which all peers wait, and none for the work of another. Peers that pause in
// turn make all wait too, so their pauses are taken off, but not below the wait that no step has escaped.
func (s Slowdown) commonWait() time.Duration {
	others := time.Duration(len(s.Peers) - 1)
	wait := time.Duration(^s.Extremes[shortestWait]) - others*time.Duration(s.Extremes[longestPause])
	return max(wait, time.Duration(^s.Extremes[shortestWaitOfAStep]))
}

// peer returns the ID of a rank that another peer has sent.
func (s Slowdown) peer(rank int) string { return s.Peers[min(rank, len(s.Peers)-1)] }

func (s Slowdown) slowPeer() string {
	passes, rank, _ := parseWithPeer(s.Extremes[longestPasses])
	waiting := passes - time.Duration(^s.Extremes[shortestPasses])
	text := fmt.Sprintf(", and for up to %v of that the other peers wait for %s to compute", event.Short(waiting), s.peer(rank))
	if s.HasSets {
		return text + ". What helps: a faster host or more peers for its set"
	}
	if s.FixedShares {
		return text + ". With -shares auto it gets fewer samples"
	}
	return text + ". Without that peer the run is faster"
}

func (s Slowdown) lackOfProcessors() string {
	_, rank, crowded := parseWithPeer(s.Extremes[longestStarved])
	text := fmt.Sprintf(", and for much of that %s waits for a CPU", s.peer(rank))
	if crowded && !s.HasSets {
		return text + ": its host has more peers than CPUs. Use fewer peers"
	}
	return text + ". What helps: less other load on its host, or more CPUs"
}

func (s Slowdown) slowLinks(waiting time.Duration) string {
	links := "the network"
	if s.Extremes[anyEmulated] > 0 {
		links = "the link that -link emulates"
	}
	sent := s.Extremes[mostSent]
	size := event.Size(sent)
	if sent < 1000 {
		size = fmt.Sprint(sent, " bytes")
	}
	text := fmt.Sprintf(", and for %v of that gradients travel over %s: up to %s from a peer", event.Short(waiting), links, size)

	var helps []string
	if s.CanUseLocal {
		helps = append(helps, "-local auto (peers take several steps between synchronizations)")
	}
	// A codec shortens the transfer, but not the latency, and rows travel without it.
	limitedByBytes := s.transferTime() > waiting/4
	lossless := s.Codec == "raw" || s.Codec == "zstd"
	if limitedByBytes && lossless && s.CanUseAutoCodec && s.Extremes[anyRows] == 0 {
		helps = append(helps, "-codec auto (fewer bytes)")
	}
	if helps == nil {
		helps = s.generalRemedies()
	}
	return text + ". What helps: " + strings.Join(helps, ", or ")
}

// transferTime returns how long the bytes of a step take at the measured bandwidth, or 0 if there is none.
func (s Slowdown) transferTime() time.Duration {
	if s.Bandwidth == 0 {
		return 0
	}
	return time.Duration(float64(s.Extremes[mostSent]) / s.Bandwidth * float64(time.Second))
}

// whereToLook returns the sentences that help to find a slow link. The accounts cannot locate it, since all peers of a
// ring wait equally long for its slowest link.
//
// Waits for a processor do not prove that it is the cause: on a busy host, threads queue also while the bytes are on
// a slow link. So a busy host is only a second suspect, and none if the measured bandwidth explains the wait.
func (s Slowdown) whereToLook(waiting time.Duration) string {
	text := ""
	isExplained := 2*s.transferTime() >= waiting
	if isExplained {
		text = fmt.Sprintf(". The slowest link carries about %s Mbit/s", twoDigits(8*s.Bandwidth/1e6))
	}
	if s.Extremes[anyEmulated] == 0 {
		text += ". To find a slow link or host, run ringrun doctor -H with the hosts of the run"
	}

	if !isExplained && 2*time.Duration(s.Extremes[longestStarvedIdle]) >= waiting {
		_, rank, _ := parseWithPeer(s.Extremes[longestStarved])
		text += fmt.Sprintf(". If no link is slow, reduce the load on the host of %s, which is busy", s.peer(rank))
	}
	return text
}

// twoDigits formats a number with two significant digits, or as a whole number if that has more.
func twoDigits(x float64) string {
	if x < 10 {
		return fmt.Sprintf("%.2g", x)
	}
	return fmt.Sprintf("%.0f", x)
}

// slowSum describes a wait among the peers of one host that have enough processors.
func (s Slowdown) slowSum(waiting time.Duration) string {
	var helps []string
	if s.Transport == "tcp" || s.Transport == "rtc" {
		helps = append(helps, "-transport auto (shared memory)")
	}
	if s.Codec != "raw" && s.Codec != "auto" {
		helps = append(helps, "-codec raw (no encoding)")
	}
	helps = append(helps, s.generalRemedies()...)
	return fmt.Sprintf(", and for %v of that they sum their gradients within their host. What helps: %s", event.Short(waiting), strings.Join(helps, ", or "))
}

// generalRemedies returns what shortens the wait for sums, whatever its cause.
func (s Slowdown) generalRemedies() []string {
	if s.HasSets {
		return []string{"a larger batch"}
	}
	return []string{"a larger batch", "fewer peers"}
}

// Starved returns for what share of the last seconds this peer's threads have waited for a processor. Each thread counts,
// so it may exceed 1.
func (w *Stats) Starved() float64 {
	v := w.processStats
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.readings) < 2 {
		return 0
	}

	a, b := v.readings[0], v.readings[len(v.readings)-1]
	queued := (b.queued - a.queued).Seconds() / b.at.Sub(a.at).Seconds()
	return max(queued, throttledShare(a, b))
}
