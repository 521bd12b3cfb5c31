package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/ringrun/ringrun/cmd/internal/cluster"
)

// A Row summarizes the turns of one kind of scaling and number of peers: the rate is their median, and the times are
// those of the median turn, so that they add up.
type Row struct {
	Measurement
	LowMS, HighMS       float64 // the fastest and the slowest turn
	Speedup, Efficiency float64 // of MedianRate, against one peer
	AgainstPlain        float64 // the speedup against the plain program, if that was measured

	// Turns is the number of measurements. The rates are the median and the extremes of their Rate.
	Turns                         int
	MedianRate, LowRate, HighRate float64
	// sureRate is the rate that four of five turns have reached.
	sureRate float64
	// option is what its runs have added to the study's arguments.
	option []string
}

// BusyMS returns the part of a step in which a peer computes its passes or the update.
func (r Row) BusyMS() float64 { return r.ComputingMS + r.ApplyingMS }

// StepRate returns the steps in a second.
func (r Row) StepRate() float64 { return 1e3 / r.StepMS }

// rateRange returns the rates of the slowest and the fastest turn.
func (r Row) rateRange() string {
	if r.Turns == 1 {
		return "-"
	}
	return fmt.Sprintf("%.2f to %.2f", r.LowRate, r.HighRate)
}

// Where returns the number of hosts, with their names if they are known.
func (r Row) Where() string {
	if len(r.On) == 0 {
		return strconv.Itoa(r.Hosts)
	}
	return fmt.Sprintf("%d (%s)", r.Hosts, cluster.List(r.On))
}

// A Phase is a part of a step.
type Phase struct {
	Name    string
	Percent float64
}

// Phases returns where the time of a step goes.
func (r Row) Phases() []Phase {
	by := 100 / r.StepMS
	return []Phase{{"computing", by * r.BusyMS()}, {"communicating", by * r.CommunicatingMS}, {"waiting", by * r.WaitingMS}}
}

// Off returns by how many percent a step is longer than predicted.
func (r Row) Off() float64 { return 100 * (r.StepMS/r.PredictedMS - 1) }

func median(v []float64) float64 {
	v = slices.Sorted(slices.Values(v))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

// rows summarizes the measurements of one kind of scaling. Those of one peer count for both kinds, and must be there.
func (s *Study) rows(scaling string) (rows []Row) {
	turns := map[int][]Measurement{}
	for _, m := range s.All {
		if m.Scaling == scaling || m.Peers == 1 {
			turns[m.Peers] = append(turns[m.Peers], m)
		}
	}

	for i, peers := range slices.Sorted(maps.Keys(turns)) {
		rows = append(rows, summarize(turns[peers]))
		r := &rows[i]
		r.Scaling = scaling
		r.Speedup = r.MedianRate / rows[0].MedianRate
		r.Efficiency = r.Speedup / float64(r.Peers)
		r.PredictedMS = s.nearPrediction(r.Measurement, rows[0].Measurement)
	}
	return rows
}

// summarize returns the row of some turns, without the fields that compare it with other rows.
func summarize(turns []Measurement) Row {
	turns = slices.SortedFunc(slices.Values(turns), func(a, b Measurement) int { return cmp.Compare(a.StepMS, b.StepMS) })
	r := Row{Measurement: between(turns[(len(turns)-1)/2], turns[len(turns)/2]), Turns: len(turns)}
	r.LowMS, r.HighMS = turns[0].StepMS, turns[len(turns)-1].StepMS

	var rates, starts []float64
	var causes []string
	for _, m := range turns {
		rates = append(rates, m.Rate())
		starts = append(starts, m.StartS)
		if m.Slowed != "" {
			causes = append(causes, m.Slowed)
		}
	}
	slices.Sort(rates)
	r.MedianRate = median(rates)
	r.LowRate, r.HighRate = rates[0], rates[len(rates)-1]
	r.sureRate = rates[len(rates)/5]
	r.StartS = median(starts)

	// A cause explains the medians only if most turns had one.
	r.Slowed = ""
	if 2*len(causes) > len(turns) {
		r.Slowed = causes[0]
	}
	return r
}

// between returns a with the means of its times and those of b, for the median of an even number of turns.
func between(a, b Measurement) Measurement {
	a.StepMS = (a.StepMS + b.StepMS) / 2
	a.ComputingMS = (a.ComputingMS + b.ComputingMS) / 2
	a.ApplyingMS = (a.ApplyingMS + b.ApplyingMS) / 2
	a.CommunicatingMS = (a.CommunicatingMS + b.CommunicatingMS) / 2
	a.WaitingMS = (a.WaitingMS + b.WaitingMS) / 2
	a.BetweenEpochsMS = (a.BetweenEpochsMS + b.BetweenEpochsMS) / 2
	a.BeforePassMS = (a.BeforePassMS + b.BeforePassMS) / 2
	a.AfterPassMS = (a.AfterPassMS + b.AfterPassMS) / 2
	return a
}

func fastest(rows []Row) Row {
	return slices.MaxFunc(rows, func(a, b Row) int { return cmp.Compare(a.Speedup, b.Speedup) })
}
