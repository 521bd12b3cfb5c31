package finetune

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/ringrun/ringrun/bench"
)

// Speed has the figures of a run without failures.
type Speed struct {
	MedianMS  float64 `json:"median_ms"` // of the timed updates of all workers
	MeanMS    float64 `json:"mean_ms"`
	LongestMS float64 `json:"longest_ms"`
	PeakMB    float64 `json:"peak_mb"`
	Distance  float64 `json:"distance"` // how far training has moved some of the weights

	// SentMB is what a host has sent over the link in a timed update, on average.
	SentMB float64 `json:"sent_mb,omitempty"`
	// NeededMB is the least that SentMB can be in a sharded work.
	NeededMB float64 `json:"needed_mb,omitempty"`
	// LinkMS is the time that the link needs for the gradients of an update, without any headers.
	LinkMS float64 `json:"link_ms,omitempty"`
	// OverlapMS is what an update of independent processes would take with the link; see overlap.go.
	OverlapMS float64 `json:"overlap_ms,omitempty"`
}

// Speed evaluates a run of one of Works. It returns an error if the workers have not done the job.
func (r *Run) Speed() (Speed, error) {
	ends := r.events("end")
	if len(ends) != r.job.Workers {
		return Speed{}, fmt.Errorf("%d of %d workers have finished", len(ends), r.job.Workers)
	}

	// Hivemind sends each worker the rounded difference from its own gradient, so their weights drift apart.
	tolerance := 1e-6
	if r.way.isHivemind() {
		tolerance = 1e-2
	}

	// Independent workers have equal data and seeds, so their weights must agree too.
	distance := ends[0].Distance
	var durations, overlapped []float64
	var sent, needed int64
	for _, end := range ends {
		if distance == 0 || math.Abs(end.Distance-distance) > tolerance*distance {
			return Speed{}, fmt.Errorf("the workers have not trained one model: weights have moved by %v and %v", distance, end.Distance)
		}
		updates := slices.DeleteFunc(r.events("update"), func(u record) bool { return u.Host != end.Host || u.Worker != end.Worker })
		if len(updates) != r.job.Updates {
			return Speed{}, fmt.Errorf("a worker has made %d updates in the epoch, expected %d", len(updates), r.job.Updates)
		}

		needed += end.Needed
		for i := r.job.WarmUp; i < len(updates); i++ {
			duration := updates[i].Time - updates[i-1].Time
			durations = append(durations, duration)
			overlapped = append(overlapped, r.withOverlap(duration, updates[i].Ready))
			sent += updates[i].Sent - updates[i-1].Sent
		}
	}

	var total float64
	for _, duration := range durations {
		total += duration
	}
	return Speed{
		MedianMS:  1000 * bench.Median(durations),
		MeanMS:    1000 * total / float64(len(durations)),
		LongestMS: 1000 * slices.Max(durations),
		PeakMB:    r.peakMB(),
		Distance:  distance,
		SentMB:    float64(sent) / (1 << 20) / float64(len(durations)),
		NeededMB:  float64(needed) / (1 << 20) / float64(len(ends)),
		LinkMS:    1000 * r.linkSeconds(ends[0].Weights),
		OverlapMS: 1000 * bench.Median(overlapped),
	}, nil
}

// linkSeconds returns the least time in which the hosts can exchange the gradients of so many weights.
// It returns 0 for a sharded work, which sends other data.
func (r *Run) linkSeconds(weights int) float64 {
	if r.job.script == shardedScript {
		return 0
	}

	link := r.job.Link
	seconds := link.RTT.Seconds() / 2
	if link.Rate > 0 {
		seconds += r.job.linkBytes(weights) / link.Rate
	}
	return seconds
}

// StepMS returns the time by which a way is compared. With local steps the median would leave out all communication.
func (s Speed) StepMS(way Way) float64 {
	if way.round > 0 {
		return s.MeanMS
	}
	return s.MedianMS
}

// Progress has the figures of a run with failures. Times are in seconds, and count from the start of the launcher.
type Progress struct {
	Total        float64 `json:"total_s"`         // until the last update
	First        float64 `json:"first_s"`         // until the first update
	Usual        float64 `json:"usual_s"`         // the median time between two updates, before the first kill
	LongestPause float64 `json:"longest_pause_s"` // the longest time between two updates
	PeakMB       float64 `json:"peak_mb"`

	Lost     int `json:"lost"`     // samples that the final model was not trained on
	Repeated int `json:"repeated"` // uses of samples in the final model, beyond the first of each
	Undone   int `json:"undone"`   // samples in updates that were rolled back

	Kills   []float64 `json:"kills_s"`
	Updates []Update  `json:"updates"`
}

// An Update is the state of the model at the time when the first worker had finished an update.
type Update struct {
	Time    float64 `json:"s"`
	Trained int     `json:"samples"`
}

// Progress evaluates a run of Failures. It returns an error if the job is unfinished, or was spared a kill.
func (r *Run) Progress() (Progress, error) {
	updates, undone, err := r.history()
	if err != nil {
		return Progress{}, err
	}
	if len(updates) < 2 {
		return Progress{}, errors.New("the workers have ended without training")
	}
	last := updates[len(updates)-1]
	if last.Step < r.job.Updates {
		return Progress{}, fmt.Errorf("the workers have ended after %d of %d updates", last.Step, r.job.Updates)
	}

	p := Progress{Lost: r.job.Samples() - last.Distinct, Repeated: last.Trained - last.Distinct, Undone: undone, PeakMB: r.peakMB()}
	start := float64(r.start.UnixMicro()) / 1e6
	for _, kill := range r.events("kill") {
		p.Kills = append(p.Kills, kill.Time-start)
	}
	if len(p.Kills) != r.job.Kills() {
		return Progress{}, fmt.Errorf("only %d of %d kills took place, because a replacement had not joined in time: raise -kill-every",
			len(p.Kills), r.job.Kills())
	}

	var times []float64
	for _, update := range updates {
		times = append(times, update.Time-start)
		p.Updates = append(p.Updates, Update{update.Time - start, update.Trained})
	}
	p.First, p.Total = times[0], times[len(times)-1]
	p.LongestPause = slices.Max(gaps(times))
	p.Usual = bench.Median(gaps(times[:min(r.job.KillEvery, len(times))]))
	return p, nil
}

// history returns the first record of each update, including updates that were rolled back, and the samples in the latter.
func (r *Run) history() (updates []record, undone int, err error) {
	byStep := map[int]record{}
	var last record
	for _, next := range r.events("update") {
		// An update needs all its workers. One that began the step after the update was over has made it again.
		if first, ok := byStep[next.Step]; ok && next.Began < first.Time {
			if next.Trained != first.Trained || next.Distinct != first.Distinct {
				return nil, 0, fmt.Errorf("the models of two workers contain different samples after update %d", next.Step)
			}
			continue
		}

		// A replacement of torchft that comes after the end finds no peer, and starts over until it is stopped.
		if last.Step >= r.job.Updates && last.Trained >= r.job.Samples() {
			break
		}

		undone += last.Trained - byStep[next.Step-1].Trained
		byStep[next.Step] = next
		last = next
		updates = append(updates, next)
	}
	return updates, undone, nil
}

func (r *Run) peakMB() float64 { return float64(r.memory.peak >> 20) }

// gaps returns the differences between successive times.
func gaps(times []float64) (between []float64) {
	for i := 1; i < len(times); i++ {
		between = append(between, times[i]-times[i-1])
	}
	return between
}
