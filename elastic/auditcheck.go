package elastic

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/sampler"
	"github.com/ringrun/ringrun/elastic/internal/shares"
	"github.com/ringrun/ringrun/membership/input"
)

// This file checks an audit after the run. audit.go writes the records, and explains their terms.

// An AuditReport is what CheckAudit has found.
type AuditReport struct {
	// Run is the ID of the peer that started the group.
	Run string
	// First is the number of the first recorded step.
	First uint64
	// Last is the number of the last recorded step.
	Last uint64
	// Views is the number of different views.
	Views int
	// Walks is the number of epochs that are recorded from beginning to end.
	Walks int
	// Again counts the steps that were repeated because only dead peers had committed them.
	Again int
	// Compared counts the steps after which the states were compared.
	Compared int
	// Problems describes the first 20 problems. It is empty if the audit has passed.
	Problems []string
	// Unrecorded counts the problems that did not fit into Problems.
	Unrecorded int

	// Sets are the named sets, with what each has missed in the recorded steps.
	Sets []Set
	// Private is set if the samples were drawn in secret. The positions then stand for the expected samples.
	Private bool

	// Training is the Record.Training of the steps that this report describes.
	Training int
	// Later has a report for each further training of the program. Problems and Unrecorded include their problems.
	Later []AuditReport
}

const maxProblems = 20

// CheckAudit is for the ringrun command: it verifies the audit of a run. It reads the records from one file or
// several, in any order. It reports whether every sample was consumed exactly once in every epoch, and whether the
// peers' states were equal whenever they were compared. If the run was restarted from a checkpoint, the earlier
// records of steps after that checkpoint are ignored.
func CheckAudit(files ...io.Reader) (AuditReport, error) {
	trainings, err := readAudit(files)
	if err != nil {
		return AuditReport{}, err
	}

	a := trainings[0]
	a.check()
	for _, later := range trainings[1:] {
		later.check()
		a.Later = append(a.Later, later.AuditReport)
		a.Unrecorded += later.Unrecorded
		for _, text := range later.Problems {
			a.problem("training %d: %s", later.Training, text)
		}
	}
	return a.AuditReport, nil
}

// DealtShares returns how the steps of a run were divided, as a value for Config.Shares. With it another run
// has the same result bit for bit, from the start or from a checkpoint. It reads the same records as CheckAudit.
func DealtShares(files ...io.Reader) (string, error) {
	trainings, err := readAudit(files)
	if err != nil {
		return "", err
	}

	dealt, err := trainings[0].dealtShares()
	if err != nil {
		return "", err
	}

	// One value serves all trainings. They may begin at different steps, since one can resume from another's checkpoint.
	_, division, _ := strings.Cut(dealt, ":")
	for _, later := range trainings[1:] {
		other, err := later.dealtShares()
		if err != nil {
			return "", err
		}
		if _, otherDivision, _ := strings.Cut(other, ":"); otherDivision != division {
			return "", fmt.Errorf("elastic: training %d was divided differently than the first, and only one division can be repeated: use -shares even for a repeatable run", later.Training)
		}
	}
	return dealt, nil
}

// dealtShares is DealtShares for one training.
func (a *auditChecker) dealtShares() (string, error) {
	var all []string
	last, peers := "", 0
	for _, n := range slices.Sorted(maps.Keys(a.steps)) {
		r := a.steps[n]
		if peers > 0 && len(r.Took) != peers {
			return "", fmt.Errorf("elastic: step %d was made by %d peers, but earlier steps by %d: such a run cannot be repeated", n, len(r.Took), peers)
		}
		if peers = len(r.Took); a.samples != nil && !a.countsBatches && !r.followsShares(max(a.samples.Shard, 1)) {
			return "", fmt.Errorf("elastic: step %d was not divided by shares, as happens when a peer is late, joins or leaves: such a run cannot be repeated", n)
		}
		weights := r.Shares
		if weights == nil {
			weights = shares.Even(peers) // explicit weights also record the number of peers
		}
		now := strings.ReplaceAll(strings.Trim(fmt.Sprint(weights), "[]"), " ", ",")
		if now != last {
			all = append(all, fmt.Sprintf("%d:%s", n-1, now))
		}
		last = now
	}
	return strings.Join(all, " "), nil
}

// followsShares reports whether each peer had its share of a step, in whole shards or not.
func (r Record) followsShares(shard int) bool {
	all, had := 0, make([]int, len(r.Took))
	for i, took := range r.Took {
		for _, span := range took.Positions {
			if span[0] < 0 || span[1] < span[0] || span[1]-span[0] >= maxPositions-had[i] {
				return false
			}
			had[i] += span[1] - span[0] + 1
		}
		all += had[i]
	}
	weights := r.Shares
	if len(weights) != len(had) {
		weights = shares.Even(len(had))
	}
	if sampler.ValidWeights(weights) != nil {
		return false
	}
	matches := func(unit int) bool {
		left := all
		for i, n := range sampler.Cut(all, unit, weights) {
			if n = min(n, left); n != had[i] {
				return false
			}
			left -= n
		}
		return true
	}
	return matches(1) || matches(shard)
}

// readAudit returns a checker for each training that has steps, in order. There is at least one.
func readAudit(files []io.Reader) ([]*auditChecker, error) {
	byNumber := map[int]*auditChecker{}
	for _, f := range files {
		lines := bufio.NewScanner(input.Reader(f))
		lines.Buffer(nil, 64<<20)
		lines.Split(input.LongLines())
		for n := 1; lines.Scan(); n++ {
			if len(bytes.TrimSpace(lines.Bytes())) == 0 {
				continue
			}
			var r Record
			if err := json.Unmarshal(lines.Bytes(), &r); err != nil {
				return nil, fmt.Errorf("elastic: audit, line %d: %w", n, err)
			}
			a := byNumber[r.Training]
			if a == nil {
				a = &auditChecker{epochs: map[uint64]bool{}, steps: map[uint64]Record{}, states: map[uint64]map[string]string{}}
				a.Training = r.Training
				byNumber[r.Training] = a
			}
			a.take(r)
		}
		if err := lines.Err(); err != nil {
			return nil, fmt.Errorf("elastic: audit: %w", err)
		}
	}

	var trainings []*auditChecker
	for _, number := range slices.Sorted(maps.Keys(byNumber)) {
		if a := byNumber[number]; len(a.steps) > 0 {
			trainings = append(trainings, a)
		}
	}
	if len(trainings) == 0 {
		return nil, fmt.Errorf("elastic: audit: no step is recorded")
	}
	return trainings, nil
}

// An auditChecker collects the records that CheckAudit reads, and checks them.
type auditChecker struct {
	AuditReport
	samples *Samples
	count   int // positions in the walk that is being checked
	epochs  map[uint64]bool
	steps   map[uint64]Record // the one that counts, by number
	states  map[uint64]map[string]string

	// countsBatches is set if the positions are batches, whose rows the peers have divided.
	countsBatches bool
}

func (a *auditChecker) problem(format string, args ...any) {
	if len(a.Problems) == maxProblems {
		a.Unrecorded++
		return
	}
	a.Problems = append(a.Problems, fmt.Sprintf(format, args...))
}

func (a *auditChecker) take(r Record) {
	if a.Run != r.Run {
		a.restart(r)
	}
	switch r.Kind {
	case "view":
		a.countsBatches = r.Unit == event.Batches
		a.epochs[r.Epoch] = true
		if a.samples == nil {
			a.samples = r.Samples
		}
		if err := layoutOf(r.Sets).Validate(); err != nil {
			a.problem("view %d: %v", r.Epoch, err)
		} else if len(r.Sets) >= len(a.Sets) {
			a.Sets = r.Sets
		}
	case "step":
		a.step(r)
	case "state":
		if a.states[r.Step] == nil {
			a.states[r.Step] = map[string]string{}
		}
		maps.Copy(a.states[r.Step], r.Sums)
	default:
		a.problem("a record has the unknown kind %q", r.Kind)
	}
}

// restart handles the first record of a run, which may have resumed from a checkpoint of the previous run. It
// drops the previous run's records after that step.
func (a *auditChecker) restart(r Record) {
	if a.Run != "" && r.Kind != "view" {
		a.problem("step %d belongs to run %s, but earlier steps belong to run %s", r.Step, r.Run, a.Run)
		return
	}
	a.Run = r.Run
	a.epochs = map[uint64]bool{}
	a.Sets = nil
	maps.DeleteFunc(a.steps, func(step uint64, _ Record) bool { return step > r.Step })
	maps.DeleteFunc(a.states, func(step uint64, _ map[string]string) bool { return step > r.Step })
}

func (a *auditChecker) step(r Record) {
	old, seen := a.steps[r.Step]
	switch {
	case !seen || old.Run != r.Run:
	case old.Epoch != r.Epoch:
		a.Again++
		if old.Epoch > r.Epoch {
			return
		}
	case !reflect.DeepEqual(old, r):
		a.problem("step %d is recorded in two ways in view %d", r.Step, r.Epoch)
	}
	a.steps[r.Step] = r
}

func (a *auditChecker) check() {
	order := slices.Sorted(maps.Keys(a.steps))
	a.First, a.Last, a.Views = order[0], order[len(order)-1], len(a.epochs)
	for i, s := range order[1:] {
		if s != order[i]+1 {
			a.problem("steps %d to %d are not recorded", order[i]+1, s-1)
		}
	}
	a.walks(order)
	for _, step := range slices.Sorted(maps.Keys(a.states)) {
		a.Compared++
		a.state(step)
	}
}

func (a *auditChecker) state(step uint64) {
	who := map[string][]string{}
	for _, id := range slices.Sorted(maps.Keys(a.states[step])) {
		sum := a.states[step][id]
		who[sum] = append(who[sum], id)
	}
	if len(who) > 1 {
		var sides []string
		for _, sum := range slices.Sorted(maps.Keys(who)) {
			sides = append(sides, strings.Join(who[sum], ", "))
		}
		a.problem("after step %d the states differed: %s", step, strings.Join(sides, " against "))
	}
}

// walks checks that the steps of each walk consumed every position exactly once.
func (a *auditChecker) walks(order []uint64) {
	if a.samples == nil {
		return // the program chooses its samples itself
	}
	a.Private = a.samples.Private != Privacy{}
	walk := a.steps[order[0]].Walk
	whole := order[0] == 1 // the first walk is recorded from its beginning
	var took []stepRange
	asked := 0
	a.beginWalk(walk)
	for k := range a.Sets {
		a.Sets[k].Missed = 0
	}
	for _, n := range order {
		r := a.steps[n]
		if r.Walk != walk {
			if r.Walk < walk {
				a.problem("step %d goes back to walk %d, after walk %d", n, r.Walk, walk)
			}
			missing, first := a.covered(walk, took)
			if missing -= a.unasked(asked); missing > 0 && whole {
				a.problem("walk %d: %d positions were not consumed, the first is %d", walk, missing, first)
			} else if whole {
				a.Walks++
			}
			walk, whole, took = r.Walk, true, took[:0]
			asked = 0
			a.beginWalk(walk)
		}
		asked += r.Asked
		took = append(took, a.missedIn(r)...)
		for _, s := range r.Took {
			for _, span := range s.Positions {
				if in, ok := a.within(n, span); ok {
					took = append(took, in)
				}
			}
		}
	}
	if missing, _ := a.covered(walk, took); missing == 0 && whole {
		a.Walks++
	}
}

// beginWalk sets the number of positions in a walk.
func (a *auditChecker) beginWalk(walk int) {
	a.count = a.samples.Count + layoutOf(a.Sets).In(walk).Total()
}

// missedIn counts and returns the positions that the sets have missed in a step. No other step may consume these.
func (a *auditChecker) missedIn(r Record) (all []stepRange) {
	for k, set := range a.Sets {
		for _, span := range r.Missed[set.Name] {
			if in, ok := a.within(r.Step, span); ok {
				a.Sets[k].Missed += in.to - in.from + 1
				all = append(all, in)
			}
		}
	}
	return all
}

// unasked returns how many positions of a walk the program has left out on purpose.
func (a *auditChecker) unasked(asked int) int {
	if asked == 0 || layoutOf(a.Sets).Streams() {
		return 0
	}
	return a.count - asked
}

// A stepRange is a range of positions, both ends included, that a step consumed.
type stepRange struct {
	from, to int
	step     uint64
}

// within clips a range to the data set, and reports positions outside it as a problem.
func (a *auditChecker) within(step uint64, span [2]int) (stepRange, bool) {
	from, to, count := span[0], span[1], a.count
	switch {
	case from > to:
		return stepRange{}, false
	case from < 0:
		a.problem("step %d consumed position %d of %d, which is out of range", step, from, count)
	case to >= count:
		a.problem("step %d consumed position %d of %d, which is out of range", step, max(from, count), count)
	}
	from, to = max(from, 0), min(to, count-1)
	return stepRange{from, to, step}, from <= to
}

// covered reports the positions of a walk that were consumed twice. It returns how many were not consumed, and
// the first of those. Its cost depends on the number of ranges, not on their length.
func (a *auditChecker) covered(walk int, took []stepRange) (missing, first int) {
	slices.SortFunc(took, func(x, y stepRange) int { return cmp.Or(cmp.Compare(x.from, y.from), cmp.Compare(x.step, y.step)) })
	last := stepRange{to: -1} // of those so far, the one that reaches furthest
	layout := layoutOf(a.Sets)
	miss := func(from, to int) {
		if layout.Streams() { // a stream ends before the positions of the next one begin
			from = max(from, to-to%layout[0].Room())
		}
		if missing == 0 {
			first = from
		}
		missing += to - from
	}
	for _, t := range took {
		if to := min(t.to, last.to); t.from > last.to {
			miss(last.to+1, t.from)
		} else {
			what := fmt.Sprintf("position %d was", t.from)
			if to > t.from {
				what = fmt.Sprintf("positions %d to %d were", t.from, to)
			}
			a.problem("walk %d: %s consumed twice, in steps %d and %d", walk, what, min(t.step, last.step), max(t.step, last.step))
		}
		if t.to > last.to {
			last = t
		}
	}
	miss(last.to+1, a.count)
	return missing, first
}
