package methods

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/bench/chart"
)

// A Comparison is the results of a Study, in the order in which the methods were named. The first is the baseline.
type Comparison []Result

// noise is the difference in loss, as a share, that another seed can make.
const noise = 0.015

func byLoss(a, b Result) int { return cmp.Compare(a.Loss, b.Loss) }

// Advised returns the first method that is as good as the best, within the noise. Those that ringrun has come before
// all others.
func (c Comparison) Advised() Result {
	offered := slices.DeleteFunc(slices.Clone(c), func(r Result) bool { return r.Options == "" })
	if len(offered) == 0 {
		offered = c
	}
	best := slices.MinFunc(offered, byLoss)
	return offered[slices.IndexFunc(offered, func(r Result) bool { return r.Loss <= best.Loss*(1+noise) })]
}

// sooner returns how many times sooner than the baseline r has its final loss, or 0 if it never does.
func (c Comparison) sooner(r Result) float64 {
	reached := func(p Point) bool { return p.Loss <= c[0].Loss }
	i := slices.IndexFunc(r.Curve, reached)
	if i < 0 {
		return 0
	}
	return c[0].Curve[slices.IndexFunc(c[0].Curve, reached)].Seconds / r.Curve[i].Seconds
}

// Advice returns a sentence that says which method suits the cluster.
func (c Comparison) Advice() string {
	r, best := c.Advised(), slices.MinFunc(c, byLoss)
	if best.Passes == 0 {
		return "No method has made a step on this cluster: give it more -passes."
	}
	text, others := "On this cluster use "+r.Method, "the others"
	if r.Options != "" {
		text, others = text+" (ringrun with "+r.Options+")", others+" that ringrun has"
	}
	switch {
	case r.Loss >= c[0].Loss:
		text += fmt.Sprintf(": none of %s ends more than %g %% lower", others, 100*noise)
	case c.sooner(r) >= 1.1:
		text += fmt.Sprintf(": it has the final loss of %s %.1f times sooner, and ends %.0f %% lower", c[0].Method, c.sooner(r), 100*(1-r.Loss/c[0].Loss))
	default:
		text += fmt.Sprintf(": it ends %.0f %% lower than %s", 100*(1-r.Loss/c[0].Loss), c[0].Method)
	}
	if best.Options == "" && r.Loss > best.Loss*(1+noise) {
		text += fmt.Sprintf("; %s, which ringrun does not have, ends another %.0f %% lower", best.Method, 100*(1-best.Loss/r.Loss))
	}
	return text + "."
}

// Write writes a table, with the least loss first.
func (c Comparison) Write(w io.Writer) {
	width := len(slices.MaxFunc(c, func(a, b Result) int { return len(a.Method) - len(b.Method) }).Method)
	const row = "%s%-*s %8s %8s %7s %8s %10s  %s\n"
	fmt.Fprintf(w, row, "#", max(width, 6), "method", "loss", "accuracy", "sooner", "passes", "MB a peer", "in ringrun")
	for _, r := range slices.SortedStableFunc(slices.Values(c), byLoss) {
		loss, sooner := fmt.Sprintf("%.3f", r.Loss), "-"
		if c.sooner(r) > 0 {
			sooner = fmt.Sprintf("%.1f", c.sooner(r))
		}
		if r.Loss == diverged {
			loss = "diverged"
		}
		fmt.Fprintf(w, row, " ", max(width, 6), r.Method, loss, fmt.Sprintf("%.1f %%", 100*r.Accuracy), sooner,
			fmt.Sprintf("%.0f", r.Passes), fmt.Sprintf("%.0f", r.Bytes/1e6), cmp.Or(r.Options, "-"))
	}
}

// Plot draws the ranking, and the loss over time and over bytes, under the advice.
func (c Comparison) Plot(file string) error {
	best := slices.MinFunc(c, byLoss)
	stressed := slices.Compact([]string{c[0].Method, c.Advised().Method})
	if c.Advised().Loss > best.Loss*(1+noise) {
		stressed = append(stressed, best.Method)
	}
	top := max(1.6*best.Loss, 1.1*c[0].Loss)
	ranking := chart.Chart{Title: "Loss at the end: shorter is better", X: "% above the best", Stressed: stressed}
	time := chart.Chart{Title: "Learning over time: lower is better", X: "seconds", Y: "test loss", Top: top, Stressed: stressed}
	bytes := chart.Chart{Title: "Learning over traffic", X: "MB that a peer has sent", Y: "test loss", LogX: true, Top: top, Stressed: stressed}
	charts := []*chart.Chart{&ranking, &time}
	for _, r := range slices.SortedStableFunc(slices.Values(c), byLoss) {
		above := 100 * (r.Loss/best.Loss - 1)
		note := fmt.Sprintf("%.1f %%", above)
		if r.Options != "" {
			note += "   ringrun with " + r.Options
		}
		ranking.AddBar(r.Method, min(above, 100*(top/best.Loss-1)), note)
		for _, p := range r.Curve {
			time.Add(r.Method, chart.Point{X: p.Seconds, Y: p.Loss}, "")
			if p.Bytes > 0 && p.Loss < 1.5*top {
				bytes.Add(r.Method, chart.Point{X: p.Bytes / 1e6, Y: p.Loss}, "")
				charts = append(charts[:2], &bytes)
			}
		}
	}
	return chart.SavePage(file, strings.NewReplacer(": ", ":\n", "; ", ";\n").Replace(c.Advice()), charts...)
}
