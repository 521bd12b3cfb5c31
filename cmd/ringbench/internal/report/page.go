package report

import (
	_ "embed"
	"encoding/base64"
	"html/template"
	"io"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/bench/chart"
)

//go:embed page.html
var pageText string

var page = template.Must(template.New("").Parse(pageText))

// WritePage writes the study as HTML that needs no other file.
func (s *Study) WritePage(w io.Writer) error {
	type illustrated struct {
		section
		Picture template.URL
		Parts   string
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

			var parts strings.Builder
			part.writeParts(&parts)
			next.Parts = parts.String()
		}
		sections = append(sections, next)
	}

	var remedies strings.Builder
	s.WriteRemedies(&remedies)

	advice := s.Advise()
	return page.Execute(w, map[string]any{
		"Command": advice.Command, "Advice": advice.sentences, "Threads": s.compareThreads(),
		"About": s.About, "Unfinished": s.Unfinished, "Unit": s.All[0].Unit, "Sections": sections, "Notes": s.notes(), "All": s.All, "Plain": s.Plain,
		"Remedies": remedies.String(),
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
	speedup := &chart.Chart{Title: "Speedup", X: "peers", Y: "times the " + s.All[0].Unit + "/s of one peer"}
	efficiency := &chart.Chart{Title: "Efficiency", X: "peers", Y: "speedup for each peer"}

	if rows := sections[0].Rows; len(rows) > 1 { // a line needs two points
		for _, r := range rows {
			speedup.AddReference("Ideal", chart.Point{X: float64(r.Peers), Y: float64(r.Peers)})
			efficiency.AddReference("Ideal", chart.Point{X: float64(r.Peers), Y: 1})
		}
	}

	for _, part := range sections {
		if part.Rows == nil {
			continue
		}

		label := part.Name
		if part.IsUnknown {
			label = "Only if the peers divide one batch"
		}
		for _, r := range part.Rows {
			onePeer := part.Rows[0].MedianRate
			r.draw(speedup, label, onePeer)
			r.draw(efficiency, label, onePeer*float64(r.Peers))
		}

		if outcomes := s.outcomes(part.Rows); len(outcomes) > 0 {
			best, peers := outcomes[0], float64(outcomes[0].Peers)
			speedup.Add("With "+best.String(), chart.Point{X: peers, Y: best.speedup}, "")
			efficiency.Add("With "+best.String(), chart.Point{X: peers, Y: best.speedup / peers}, "")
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
		c.AddMark(label+", predicted", chart.Point{X: x, Y: 1e3 * r.PerStep / r.PredictedMS / base})
	}
}
