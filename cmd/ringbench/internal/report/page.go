package report

import (
	"cmp"
	_ "embed"
	"encoding/base64"
	"fmt"
	"html/template"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/bench/chart"
	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/membership/input"
)

// A Row summarizes the turns of one kind of scaling and number of peers: each time is their median.
type Row struct {
	Measurement
	LowMS, HighMS       float64 // the fastest and the slowest turn
	PredictedMS         float64
	Speedup, Efficiency float64 // of MedianRate, against one peer
	AgainstPlain        float64 // the speedup against the plain program, if that was measured

	// Turns is the number of measurements. The rates are the median and the extremes of their Rate.
	Turns                         int
	MedianRate, LowRate, HighRate float64
}

// OtherMS returns the rest of a step: peers compare reports, wait for a view or idle in reserve.
func (r Row) OtherMS() float64 { return max(0, r.StepMS-r.ComputingMS-r.ReducingMS-r.ApplyingMS) }

// A Phase is a part of a step.
type Phase struct {
	Name    string
	Percent float64
}

// Phases returns where the time of a step goes.
func (r Row) Phases() []Phase {
	by := 100 / r.StepMS
	return []Phase{{"computing", by * r.ComputingMS}, {"reducing", by * r.ReducingMS}, {"applying", by * r.ApplyingMS}, {"other", by * r.OtherMS()}}
}

// Off returns by how many percent a step is longer than predicted.
func (r Row) Off() float64 { return 100 * (r.StepMS/r.PredictedMS - 1) }

func median(v []float64) float64 {
	v = slices.Sorted(slices.Values(v))
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2
}

// Rows summarizes the measurements of one kind of scaling. Those of one peer count for both kinds, and must be there.
func Rows(all []Measurement, scaling string) (rows []Row) {
	turns := map[int][]Measurement{}
	for _, m := range all {
		if m.Scaling == scaling || m.Peers == 1 {
			turns[m.Peers] = append(turns[m.Peers], m)
		}
	}

	for i, peers := range slices.Sorted(maps.Keys(turns)) {
		rows = append(rows, summarize(turns[peers]))
		r := &rows[i]
		r.Scaling = scaling
		r.Speedup = r.MedianRate / rows[0].MedianRate
		r.Efficiency, r.PredictedMS = r.Speedup/float64(r.Peers), r.predict(rows[0])
	}
	return rows
}

// summarize returns the row of some turns, without the fields that compare it with other rows.
func summarize(turns []Measurement) Row {
	r := Row{Measurement: turns[0], Turns: len(turns)}

	var times [4][]float64
	var rates, work []float64
	var causes []string
	for _, m := range turns {
		if m.Slowed != "" {
			causes = append(causes, m.Slowed)
		}
		rates = append(rates, m.Rate())
		work = append(work, m.PerStep)
		if m.Link != nil && (r.Link == nil || m.Link.Latency < r.Link.Latency) { // the others were disturbed more
			r.Link = m.Link
		}
		for j, ms := range []float64{m.StepMS, m.ComputingMS, m.ReducingMS, m.ApplyingMS} {
			times[j] = append(times[j], ms)
		}
	}

	r.StepMS, r.ComputingMS, r.ReducingMS, r.ApplyingMS = median(times[0]), median(times[1]), median(times[2]), median(times[3])
	r.LowMS, r.HighMS = slices.Min(times[0]), slices.Max(times[0])
	r.PerStep = median(work)

	// A cause explains the medians only if most turns had one.
	r.Slowed = ""
	if 2*len(causes) > len(turns) {
		r.Slowed = causes[0]
	}

	r.MedianRate = median(rates)
	r.LowRate, r.HighRate = slices.Min(rates), slices.Max(rates)
	return r
}

// predict returns what ringrun plan says of r, from the times of one peer, and from r's links and bytes.
func (r Row) predict(one Row) float64 {
	duration := func(ms float64) time.Duration { return time.Duration(ms * 1e6) }
	n := float64(r.Peers)
	s := plan.Setup{
		Peers: r.Peers, Slots: r.Peers, Constant: r.Scaling == Strong, Params: max(1, int(r.Sent*n/(2*max(n-1, 1))/4)),
		Compute: max(duration(one.ComputingMS), 1), Update: max(duration(one.StepMS-one.ComputingMS), 0),
	}
	if r.Link != nil { // else they share memory
		if r.Link.Bandwidth >= input.MaxRate { // the peers were too busy to measure it
			return 0
		}
		s.Link = plan.Link{Latency: duration(1e3 * r.Link.Latency), Bandwidth: r.Link.Bandwidth}
		if s.Slots = 1; r.Hosts > 1 {
			s.Slots = (r.Peers + r.Hosts - 1) / r.Hosts
		}
	}
	p, _ := s.Predict() // 0 if it cannot
	return p.Step.Seconds() * 1e3
}

// Finding says which number of peers is the fastest, and what holds the largest number back.
func Finding(rows []Row) string {
	best, last := fastest(rows), rows[len(rows)-1]
	text := fmt.Sprintf("%d peers are the fastest, %.2f times as fast as one.", best.Peers, best.Speedup)
	if best.Peers == 1 {
		text = "One peer is the fastest."
	}
	ideal := rows[0].ComputingMS * last.PerStep / rows[0].PerStep / float64(last.Peers)
	// Slow passes count twice: they are uneven too, so that peers wait for each other.
	losses := []float64{2 * (last.ComputingMS - ideal), last.ReducingMS, last.ApplyingMS - rows[0].ApplyingMS*ideal/rows[0].ComputingMS, last.OtherMS()}
	if last.Efficiency >= 0.9 {
		return text
	}

	// A slow peer makes the others wait in the all-reduce, which is then not the cause.
	if last.Slowed != "" {
		return fmt.Sprintf("%s With %d peers, the main bottleneck is that a peer was slowed down (%s).", text, last.Peers, last.Slowed)
	}
	return fmt.Sprintf("%s With %d peers, the main bottleneck is that %s.", text, last.Peers, []string{
		"passes are slower than their batch size explains: peers compete for CPUs or memory, or their batches are too small",
		"peers wait for the all-reduce, or for each other: see ringrun plan for what would help",
		"every peer updates all weights: a larger batch would help",
		"peers idle or wait outside the all-reduce, as when a host has more peers than CPUs",
	}[slices.Index(losses, slices.Max(losses))])
}

func fastest(rows []Row) Row {
	return slices.MaxFunc(rows, func(a, b Row) int { return cmp.Compare(a.Speedup, b.Speedup) })
}

var password = regexp.MustCompile(`:[^:@,\s]+@`)

//go:embed page.html
var pageText string

var page = template.Must(template.New("").Parse(pageText))

// WritePage writes the study as HTML that needs no other file. A password in About, as of -turn, is left out.
func (s *Study) WritePage(w io.Writer) error {
	type illustrated struct {
		section
		Picture template.URL
	}

	var sections []illustrated
	for _, part := range s.sections() {
		next := illustrated{section: part}
		if part.Rows != nil {
			svg, err := chart.Page("svg", s.plotTitle(), s.charts(part)...)
			if err != nil {
				return err
			}
			next.Picture = template.URL("data:image/svg+xml;base64," + base64.StdEncoding.EncodeToString(svg))
		}
		sections = append(sections, next)
	}

	about := strings.Split(password.ReplaceAllString(strings.Join(s.About, "\n"), ":…@"), "\n")
	return page.Execute(w, map[string]any{
		"About": about, "Unfinished": s.Unfinished, "Unit": s.All[0].Unit, "Sections": sections, "Notes": s.notes(), "All": s.All, "Plain": s.Plain,
	})
}

// SavePlot draws the speedup and the efficiency into an .svg or .png file.
func (s *Study) SavePlot(file string) error {
	return chart.SavePage(file, s.plotTitle(), s.charts(s.sections()...)...)
}

func (s *Study) plotTitle() string {
	if s.Unfinished == "" {
		return ""
	}
	return "Unfinished: " + s.Unfinished
}

// charts returns the charts of speedup and efficiency, with a line for each section.
func (s *Study) charts(sections ...section) []*chart.Chart {
	speedup := &chart.Chart{Title: "Speed-up; dashed: predicted", X: "peers", Y: "times the " + s.All[0].Unit + "/s of one peer"}
	efficiency := &chart.Chart{Title: "Efficiency; dashed: predicted", X: "peers", Y: "speed-up for each peer"}

	for _, part := range sections {
		for _, r := range part.Rows {
			onePeer := part.Rows[0].MedianRate
			r.draw(speedup, part.Name, onePeer)
			r.draw(efficiency, part.Name, onePeer*float64(r.Peers))
		}
	}

	// All sections have the same row for the plain program, whose speed is drawn as a level.
	if first := sections[0]; first.Plain != nil {
		for _, r := range first.Rows {
			speedup.Add("Plain program", chart.Point{X: float64(r.Peers), Y: first.Plain.Speedup}, "")
		}
	}
	return []*chart.Chart{speedup, efficiency}
}

// draw adds the measured and the predicted rate to a chart, as multiples of base.
func (r Row) draw(c *chart.Chart, label string, base float64) {
	x := float64(r.Peers)
	c.Add(label, chart.Point{X: x, Y: r.MedianRate / base, Low: r.LowRate / base, High: r.HighRate / base}, strconv.Itoa(r.Peers))
	if r.PredictedMS > 0 {
		c.AddDashed(label, chart.Point{X: x, Y: 1e3 * r.PerStep / r.PredictedMS / base})
	}
}
