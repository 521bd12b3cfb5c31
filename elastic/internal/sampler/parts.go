package sampler

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic/internal/shares"
	"github.com/ringrun/ringrun/membership/input"
)

// Parts decides how many samples of a step each peer gets: by measured speed, so that all peers compute for
// about the same time, or by the weights in Config.Shares. Every peer feeds it the same speeds, so all change
// their parts after the same step. The Sampler calls it; package shares has the arithmetic.
type Parts struct {
	shares.Balance
	Spec     string        // Config.Shares of the group
	Idle     []bool        // peers that get nothing, by rank; nil: all get their part
	Gain     float64       // how many times as long the slowest peer would compute with even parts
	StepTime time.Duration // as last reported in this generation

	schedule     schedule // Spec, parsed
	splitsShards bool     // parts need not be whole shards
	equal        bool     // all peers take equally many passes, so uneven parts would only add passes
	shardTimes   []int64  // ns per shard of each peer, by rank
}

// SetSpec parses and sets a value of Config.Shares: auto, even, or weights.
func (p *Parts) SetSpec(how string) error {
	rule, err := readSchedule(how)
	if err == nil {
		p.Spec, p.schedule = how, rule
	}
	return err
}

// FollowSpeed reports whether parts follow the speed of peers.
func (p *Parts) FollowSpeed() bool { return p.schedule == nil && !p.equal }

// Fixed reports whether Spec keeps parts from following the speed of peers.
func (p *Parts) Fixed() bool { return p.schedule != nil && !p.equal }

// EqualPasses stops parts from following speed, because all peers take equally many passes.
func (p *Parts) EqualPasses() { p.equal = true }

// Weights returns the weight of each peer; an idle peer has 0.
func (p *Parts) Weights(peers int) []int {
	w := p.Balance.Weights(peers)
	if len(p.Idle) != peers {
		return w
	}
	w = slices.Clone(w)
	for r, out := range p.Idle {
		if out {
			w[r] = 0
		}
	}
	return w
}

// Uneven returns the weights, nil if they are even.
func (p *Parts) Uneven() []int {
	if p.Idle != nil {
		return p.Weights(len(p.Idle))
	}
	return p.Balance.Uneven()
}

// ShardTimes returns how many ns a shard takes each peer, by rank.
func (p *Parts) ShardTimes() []int64 { return p.shardTimes }

// unit returns the granularity of parts, in samples: a shard, or 1.
func (p *Parts) unit(shard int) int {
	if p.splitsShards {
		return 1
	}
	return shard
}

// Of returns how many samples of a batch each peer gets.
func (p *Parts) Of(st *State, peers int) []int {
	return Cut(st.BatchSize(), p.unit(st.Samples.Shard), p.Weights(peers))
}

// OfRound is Of for a whole round.
func (p *Parts) OfRound(st *State, peers int) []int {
	return Cut(st.BatchSize()*max(st.RoundLength(), 1), p.unit(st.Samples.Shard), p.Weights(peers))
}

// assign divides positions among peers by their weights.
func assign(positions []int, unit int, weights []int) [][]int {
	parts, at := make([][]int, len(weights)), 0
	for i, n := range Cut(len(positions), unit, weights) {
		end := min(at+n, len(positions))
		parts[i], at = positions[at:end], end
	}
	return parts
}

// Cut divides samples by the weights, in multiples of unit. The sum is samples rounded up to such a multiple.
func Cut(samples, unit int, weights []int) []int {
	all := shares.Cut(roundUp(samples, unit)/unit, weights)
	for i := range all {
		all[i] *= unit
	}
	return all
}

// fineUnits bounds the work of computing weights: a larger batch is divided into about this many units.
const fineUnits = 4096

// unitsOf returns into how many units a batch is cut to compute weights, and how many units a shard has.
func (p *Parts) unitsOf(samples, shard int) (units int, perShard int64) {
	unit := max(p.unit(shard), samples/fineUnits)
	return roundUp(samples, unit) / unit, int64(max(shard/unit, 1))
}

// begin starts a generation with the speeds in the statuses. It takes the weights of the last committed step
// from the State, since a ring may break when only some peers know of newer ones.
func (p *Parts) begin(all []Peer, st *State) {
	p.splitsShards, p.StepTime = true, 0
	for _, one := range all {
		p.splitsShards = p.splitsShards && one.SplitsShards
	}
	p.Balance, p.Idle = shares.Balance{}, nil
	if p.Set(st.Shares); !p.FollowSpeed() {
		p.applySchedule(st, len(all))
		return
	}
	units, n := p.unitsOf(st.BatchSize(), st.Samples.Shard)
	took := shardTimesOf(all)
	for r := range took {
		took[r] /= n
	}
	p.Begin(units, took)
	p.Gain = p.Balance.Gain(units)
}

// refresh updates the speeds from the statuses, when the peers exchange these within a generation. A peer that is
// skipped in every step is slow, but no report would show that.
func (p *Parts) refresh(all []Peer, st *State) {
	if p.Idle == nil { // else those who compute keep their parts
		p.Observe(st, shardTimesOf(all), p.StepTime)
	}
}

func shardTimesOf(all []Peer) []int64 {
	took := make([]int64, len(all))
	for r, one := range all {
		took[r] = one.ShardTime
	}
	return took
}

// Observe records each peer's ns per shard and the time of a step, and may change the parts.
func (p *Parts) Observe(st *State, took []int64, step time.Duration) {
	units, n := len(took), int64(1)
	if st != nil {
		units, n = p.unitsOf(st.BatchSize(), st.Samples.Shard)
	}
	for r := range took {
		took[r] /= n
	}
	if p.StepTime = step; st == nil || !p.FollowSpeed() {
		p.Learn(units, took)
	} else {
		p.Update(units, took, step.Nanoseconds()/int64(max(st.Local(), 1)))
		p.Gain = p.Balance.Gain(units)
	}
	p.shardTimes = p.Balance.UnitTimes()
	for r := range p.shardTimes {
		p.shardTimes[r] *= n
	}
}

// applySchedule sets the weights that Spec prescribes for the next step.
func (p *Parts) applySchedule(st *State, peers int) {
	if p.FollowSpeed() {
		return
	}
	w := p.schedule.at(st.steps)
	if len(w) != peers {
		w = nil
	}
	p.Set(w)
}

// A schedule is a parsed Config.Shares: weights by rank, each list valid from some step on. nil means auto.
type schedule []change

type change struct {
	step    uint64 // steps committed before the change
	weights []int  // nil: even
}

// at returns the weights after this many steps.
func (s schedule) at(steps uint64) (w []int) {
	for _, c := range s {
		if c.step <= steps {
			w = c.weights
		}
	}
	return w
}

// maxWeight is the largest valid weight, in Config.Shares and from other peers.
const maxWeight = 1_000_000

var errShares = errors.New("expected auto, even, or a number for each peer, such as 2,2,1")

// Check validates a value of Config.Shares.
func Check(shares string) error {
	_, err := readSchedule(shares)
	return err
}

// readSchedule parses "auto", "even", "2,2,1", or a list of step:weights such as "0:2,2,1 500:even", which
// elastic.DealtShares produces to repeat a run.
func readSchedule(text string) (schedule, error) {
	text = strings.ToLower(input.Trim(text))
	if text == "" || text == "auto" {
		return nil, nil
	}
	if !strings.Contains(text, ":") {
		w, err := readWeights(text)
		return schedule{{weights: w}}, err
	}
	var s schedule
	for _, part := range strings.Fields(text) {
		from, list, _ := strings.Cut(part, ":")
		step, err := strconv.ParseUint(from, 10, 64)
		if err != nil || len(s) > 0 && step <= s[len(s)-1].step {
			return nil, fmt.Errorf("%w; %q is not a step number, or not greater than the previous one", errShares, from)
		}
		w, err := readWeights(list)
		if err != nil {
			return nil, err
		}
		s = append(s, change{step, w})
	}
	return s, nil
}

// ValidWeights validates weights from a user, a file or another peer.
func ValidWeights(all []int) error {
	for _, w := range all {
		if w < 0 || w > maxWeight {
			return fmt.Errorf("%d is not a number from 0 to %d", w, maxWeight)
		}
	}
	if all != nil && !slices.ContainsFunc(all, func(w int) bool { return w > 0 }) {
		return errors.New("at least one share must be above 0")
	}
	return nil
}

func readWeights(list string) (all []int, err error) {
	if list == "even" {
		return nil, nil
	}
	for _, part := range strings.Split(list, ",") {
		w, err := input.Int(part)
		if err != nil {
			return nil, fmt.Errorf("%w; %q is not a number", errShares, part)
		}
		all = append(all, w)
	}
	if err := ValidWeights(all); err != nil {
		return nil, fmt.Errorf("%w; %w", errShares, err)
	}
	return all, nil
}
