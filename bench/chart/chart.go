// Package chart draws benchmark results as line charts with error bars, and saves them as SVG or PNG.
package chart

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// CheckFile returns an error unless the name ends in .svg or .png.
func CheckFile(file string) error {
	if ext := strings.ToLower(filepath.Ext(file)); ext != ".svg" && ext != ".png" {
		return fmt.Errorf("%q ends neither in .svg nor in .png", file)
	}
	return nil
}

// A Chart is a set of labelled lines, drawn in the order in which they were first added.
type Chart struct {
	Title, X, Y string
	LogX, LogY  bool // logarithmic scales

	lines []*line
	ticks []plot.Tick
}

// A Point is a data point. Low and High are the ends of its error bar, if it has one.
type Point struct{ X, Y, Low, High float64 }

type line struct {
	label  string
	dashed bool
	points []Point
}

// Add appends a point to the line with the given label. A non-empty mark labels a tick on the
// X axis at p.X. A chart without marks gets numeric ticks.
func (c *Chart) Add(label string, p Point, mark string) {
	c.add(label, false, p)
	if mark != "" {
		c.ticks = append(c.ticks, plot.Tick{Value: p.X, Label: mark})
	}
}

// AddDashed is like Add, for a second, dashed line with the same label and colour.
func (c *Chart) AddDashed(label string, p Point) { c.add(label, true, p) }

func (c *Chart) add(label string, dashed bool, p Point) {
	i := slices.IndexFunc(c.lines, func(l *line) bool { return l.label == label && l.dashed == dashed })
	if i < 0 {
		i, c.lines = len(c.lines), append(c.lines, &line{label: label, dashed: dashed})
	}
	c.lines[i].points = append(c.lines[i].points, p)
}

// Save draws the lines and writes the file.
func (c *Chart) Save(file string) error {
	if len(c.lines) == 0 {
		return errors.New("bench: nothing to plot")
	}
	p := plot.New()
	p.Title.Text, p.X.Label.Text, p.Y.Label.Text = c.Title, c.X, c.Y
	p.Legend.Top, p.Legend.Left = true, c.LogY
	p.Legend.XOffs, p.Legend.YOffs = -vg.Points(8), -vg.Points(4)
	p.Legend.Padding = vg.Points(3)
	p.Add(plotter.NewGrid())
	var labels []string // with a colour each
	for _, l := range c.lines {
		if !slices.Contains(labels, l.label) {
			labels = append(labels, l.label)
		}
		if err := l.draw(p, slices.Index(labels, l.label)); err != nil {
			return fmt.Errorf("bench: plot: %w", err)
		}
	}
	c.scale(p, len(labels))
	if err := p.Save(7*vg.Inch, 4.5*vg.Inch, file); err != nil {
		return fmt.Errorf("bench: plot: %w", err)
	}
	return nil
}

// scale sets the ends of the axes, with room for the legend.
func (c *Chart) scale(p *plot.Plot, labels int) {
	first, last := math.Inf(1), math.Inf(-1)
	for _, l := range c.lines {
		for _, at := range l.points {
			first, last = min(first, at.X), max(last, at.X)
		}
	}
	if len(c.ticks) > 0 {
		p.X.Tick.Marker = plot.ConstantTicks(c.ticks)
	} else if c.LogX {
		p.X.Tick.Marker = plot.LogTicks{Prec: -1}
	}
	p.X.Min, p.X.Max = first-0.5, last+0.5
	if c.LogX {
		p.X.Scale, p.X.Min, p.X.Max = plot.LogScale{}, first/1.5, last*1.5
	}
	if !c.LogY {
		p.Y.Min, p.Y.Max = 0, p.Y.Max*(1.1+0.05*float64(labels))
		return
	}
	p.Legend.XOffs = vg.Points(8)
	p.Y.Scale, p.Y.Tick.Marker = plot.LogScale{}, plot.LogTicks{Prec: -1}
	p.Y.Min, p.Y.Max = 1, p.Y.Max*20
}

// ranged is a list of points with error bars.
type ranged struct {
	plotter.XYs
	plotter.YErrors
}

func (l *line) draw(p *plot.Plot, colour int) error {
	var pts ranged
	bars := false
	for _, at := range l.points {
		pts.XYs = append(pts.XYs, plotter.XY{X: at.X, Y: at.Y})
		pts.YErrors = append(pts.YErrors, struct{ Low, High float64 }{max(0, at.Y-at.Low), max(0, at.High-at.Y)})
		bars = bars || at.High > 0
	}
	line, dots, err := plotter.NewLinePoints(pts.XYs)
	if err != nil {
		return err
	}
	line.Color, dots.Color, dots.Shape = plotutil.Color(colour), plotutil.Color(colour), draw.CircleGlyph{}
	p.Add(line, dots)
	if l.dashed {
		line.Dashes = plotutil.Dashes(1)
	} else {
		p.Legend.Add(l.label, line, dots)
	}
	if !bars {
		return nil
	}
	around, err := plotter.NewYErrorBars(pts)
	if err != nil {
		return err
	}
	around.Color = plotutil.Color(colour)
	p.Add(around)
	return nil
}
