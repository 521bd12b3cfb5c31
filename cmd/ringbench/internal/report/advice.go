package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
)

// Advice is the decision with which a report begins.
type Advice struct {
	// Command lacks the values of variables and passwords, since files are passed on. Only the text has them.
	Command string `json:"command"`
	Peers   int    `json:"np"`
	Hosts   int    `json:"hosts"`

	// Seconds is the time of the whole training with that command, and AloneSeconds with one peer. Both are 0 if the length of the
	// training is unknown.
	Seconds      float64 `json:"seconds,omitempty"`
	AloneSeconds float64 `json:"alone_seconds,omitempty"`
	// Speedup is against one peer. It includes the start of the program if the times are known.
	Speedup float64 `json:"speedup"`
	// IsWithinNoise is set if more peers or hosts were faster, but not clearly.
	IsWithinNoise bool `json:"within_noise"`

	args      []string
	sentences []string
}

// Advise recommends the fewest hosts, and on them the fewest peers, that no other run has clearly beaten. It considers no
// option that changes the model.
func (s *Study) Advise() Advice {
	part := s.sections()[0]
	rows := slices.Clone(part.Rows)
	if spread, isMeasured := s.threading(onePeerEach); isMeasured {
		rows = append(rows, spread)
	}

	// The first run may have had to build the program, and one peer never starts more slowly than several.
	for _, r := range rows {
		rows[0].StartS = min(rows[0].StartS, r.StartS)
	}

	alone := rows[0]
	job := taskOf(alone.Measurement)
	chosen, best := job.choose(rows)
	a := Advice{Peers: chosen.Peers, Hosts: chosen.Hosts, args: s.argsOf(chosen.Peers, chosen.option)}
	a.Command = CommandLine(a.args)
	a.Speedup = job.usualTime(alone) / job.usualTime(chosen)
	a.IsWithinNoise = job.usualTime(best) < job.usualTime(chosen)
	if job.isWhole {
		a.Seconds, a.AloneSeconds = job.usualTime(chosen), job.usualTime(alone)
	}

	a.sentences = []string{job.describeTimes(chosen, alone)}
	if len(chosen.On) > 0 && len(chosen.On) < len(s.Survey.Hosts) {
		a.sentences = append(a.sentences, fmt.Sprintf("Of your hosts, it uses only %s.", cluster.List(chosen.On)))
	}
	if a.IsWithinNoise {
		a.sentences = append(a.sentences, fmt.Sprintf("With %s the median is %s, but the difference is within the noise, so this command has the fewest hosts and peers.",
			best.describe(), formatSeconds(job.usualTime(best))))
	}
	a.sentences = slices.Concat(a.sentences, s.remedyAdvice(part.Rows), s.conditions(part))
	return a
}

// argsOf returns the arguments of ringrun for so many peers, with a further option.
func (s *Study) argsOf(peers int, option []string) []string {
	return slices.Concat([]string{"-n", strconv.Itoa(peers)}, WithOption(s.Args, s.Survey.ProgramWords, option))
}

// WithOption inserts an option after the other options of ringrun, so that it overrides them.
func WithOption(args []string, programWords int, option []string) []string {
	at := len(args) - programWords
	if at > 0 && args[at-1] == "--" {
		at--
	}
	return slices.Concat(args[:at], option, args[at:])
}

// remedyAdvice names the best option that would be faster still, with its price.
func (s *Study) remedyAdvice(rows []Row) []string {
	outcomes := s.outcomes(rows)
	if len(outcomes) == 0 || !outcomes[0].helps {
		return nil
	}

	o := outcomes[0]
	return []string{fmt.Sprintf("With -n %d %s, the steps are %.2f times as fast as alone, but %s.", o.Peers, o, o.speedup, o.price)}
}

// conditions returns what the advice has had to leave out or to assume.
func (s *Study) conditions(part section) (sentences []string) {
	one := part.Rows[0]
	switch epoch := one.course.PerEpoch / one.MedianRate; {
	case one.CoversEpoch:
	case epoch > 0:
		sentences = append(sentences, fmt.Sprintf("The work between epochs, such as evaluating, is missing, because an epoch takes %s alone. To include it, pass -epoch %.0fs.",
			formatSeconds(epoch), math.Ceil(epochMargin*epoch)))
	default:
		sentences = append(sentences, "The work between epochs, such as evaluating, may be missing, because ringrun cannot see this program's epochs. "+
			"To include it, raise -time until each run covers several.")
	}

	switch {
	case len(part.Rows) == 1:
		sentences = append(sentences, "Only one peer was measured.")
	case part.IsUnknown:
		sentences = append(sentences, "This holds if the program divides one batch among the peers.")
	case part.Rows[1].Scaling == Weak:
		sentences = append(sentences, "This holds if each peer keeps its batch size. The larger global batch may learn less from each sample.")
	}
	if slices.ContainsFunc(s.All, Measurement.wasDisturbed) {
		sentences = append(sentences, "Peers were slowed down in some runs, as by other load, so idle hosts may give another answer.")
	}
	if one.Turns < turnsForNoise {
		sentences = append(sentences, fmt.Sprintf("With fewer than %d turns, the noise is not known.", turnsForNoise))
	}
	return sentences
}

const (
	// epochMargin keeps a suggested limit above the time of an epoch in a slower run.
	epochMargin   = 1.5
	turnsForNoise = 3
)

// A task is an amount of training, by whose time the rows are compared.
type task struct {
	// name is the subject of a sentence.
	name string
	// work is in the unit of the measurements.
	work float64
	// isWhole is set for the whole training, whose time includes the start of the program.
	isWhole bool
}

// byRate compares rows by their speed alone.
var byRate = task{work: 1}

// taskOf returns the whole training if the program has given its length, and otherwise a part of it. one is a
// measurement of one peer.
func taskOf(one Measurement) task {
	c := one.course
	batch := min(one.PerStep, one.Batch) // with -local, a step is a round of several batches

	var limits []task
	if c.MaxEpochs > 0 && c.PerEpoch > 0 {
		limits = append(limits, task{"The training of " + count(c.MaxEpochs, "epoch"), float64(c.MaxEpochs) * c.PerEpoch, true})
	}
	if c.MaxSteps > 0 {
		limits = append(limits, task{"The training of " + count(c.MaxSteps, "step"), float64(c.MaxSteps) * batch, true})
	}

	const unknown = "The program has not told ringrun how long it trains. "
	switch {
	case limits != nil:
		return slices.MinFunc(limits, func(a, b task) int { return cmp.Compare(a.work, b.work) })
	case c.PerEpoch > 0:
		return task{name: unknown + "Each epoch", work: c.PerEpoch}
	}
	return task{name: unknown + "The work that one peer does in 1000 steps", work: 1000 * batch}
}

// time returns the seconds that the task takes in a turn of a row with that rate.
func (t task) time(r Row, rate float64) float64 {
	if t.isWhole {
		return r.StartS + t.work/rate
	}
	return t.work / rate
}

func (t task) usualTime(r Row) float64 { return t.time(r, r.MedianRate) }

// leastDifference is the ratio of two medians below which they count as equal, however steady their turns are.
const leastDifference = 1.05

// isClearlyFaster reports whether four of five turns of a have beaten every turn of b. With five turns each, chance does that
// once in 42 studies. Asking it of all turns would let one disturbed run hide any gain.
func (t task) isClearlyFaster(a, b Row) bool {
	return t.time(a, a.sureRate) < t.time(b, b.HighRate) && leastDifference*t.usualTime(a) <= t.usualTime(b)
}

// choose returns the row with the best median, and the one with the fewest hosts and peers that it does not clearly beat.
func (t task) choose(rows []Row) (chosen, best Row) {
	best = slices.MinFunc(rows, func(a, b Row) int { return cmp.Compare(t.usualTime(a), t.usualTime(b)) })
	equals := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return t.isClearlyFaster(best, r) })
	chosen = slices.MinFunc(equals, func(a, b Row) int { return cmp.Or(cmp.Compare(a.Hosts, b.Hosts), cmp.Compare(a.Peers, b.Peers)) })
	return chosen, best
}

func (t task) describeTimes(chosen, alone Row) string {
	text := fmt.Sprintf("%s takes about %s alone, with one peer.", t.name, formatSeconds(t.usualTime(alone)))
	if chosen.Peers > 1 {
		text = fmt.Sprintf("%s takes about %s with %s, and %s alone: a speedup of %.2f.",
			t.name, formatSeconds(t.usualTime(chosen)), chosen.describe(), formatSeconds(t.usualTime(alone)), t.usualTime(alone)/t.usualTime(chosen))
	}

	if t.isWhole && chosen.StartS >= notableStart*t.usualTime(chosen) {
		text += fmt.Sprintf(" That includes %s until the first step.", formatSeconds(chosen.StartS))
	}
	return text
}

// notableStart is the share of a training from which the advice names the time of its start.
const notableStart = 0.05

// formatSeconds gives a time in the largest unit of which it has two or more.
func formatSeconds(seconds float64) string {
	const minute, hour, day = 60, 3600, 24 * 3600
	switch {
	case seconds < 2:
		return fmt.Sprintf("%.0f ms", 1e3*seconds)
	case seconds < 2*minute:
		return fmt.Sprintf("%.1f s", seconds)
	case seconds < 2*hour:
		return fmt.Sprintf("%.1f min", seconds/minute)
	case seconds < 2*day:
		return fmt.Sprintf("%.1f h", seconds/hour)
	}
	return fmt.Sprintf("%.1f days", seconds/day)
}

// count returns a number with its noun, such as "1 peer" or "2 peers".
func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
