// Package chart draws benchmark results as line charts with error bars, or as bars, and saves them as SVG or PNG.
//
// This package serves ringrun itself. Training programs do not need to import it.
package chart

import (
	"bytes"
	"errors"
	"fmt"
	"image/color"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/plotutil"
	"gonum.org/v1/plot/text"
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

	// Top, if set, makes the lines learning curves: they have no dots, and the Y axis goes from their least value to Top.
	Top float64
	// Stressed, if set, names the lines and bars that get a colour and a legend. The others are grey.
	Stressed []string

	bars  []bar
	lines []*line
	ticks []plot.Tick
}

// A Point is a data point. Low and High are the ends of its error bar, if it has one.
type Point struct{ X, Y, Low, High float64 }

type line struct {
	label  string
	style  style
	points []Point
}

// A style is the way in which a line is drawn.
type style int

const (
	solid     style = iota
	dashed          // in the colour of the solid line with its label, and without a legend of its own
	reference       // grey and dashed, without dots
	marks           // rings without a line
)

// Add appends a point to the line with the given label. A non-empty mark labels a tick on the
// X axis at p.X. A chart without marks gets numeric ticks.
func (c *Chart) Add(label string, p Point, mark string) {
	c.add(label, solid, p)
	if mark != "" {
		c.ticks = append(c.ticks, plot.Tick{Value: p.X, Label: mark})
	}
}

// AddDashed is like Add, for a second, dashed line with the same label and colour.
func (c *Chart) AddDashed(label string, p Point) { c.add(label, dashed, p) }

// AddReference is like Add, for a grey line that is not measured, such as the ideal speedup.
func (c *Chart) AddReference(label string, p Point) { c.add(label, reference, p) }

// AddMark is like Add, for points that are not joined, since some may be missing.
func (c *Chart) AddMark(label string, p Point) { c.add(label, marks, p) }

func (c *Chart) add(label string, s style, p Point) {
	i := slices.IndexFunc(c.lines, func(l *line) bool { return l.label == label && l.style == s })
	if i < 0 {
		i, c.lines = len(c.lines), append(c.lines, &line{label: label, style: s})
	}
	c.lines[i].points = append(c.lines[i].points, p)
}

// Save draws the lines and writes the file.
func (c *Chart) Save(file string) error {
	return SavePage(file, "", c)
}

func (c *Chart) plot() (*plot.Plot, error) {
	if len(c.lines)+len(c.bars) == 0 {
		return nil, errors.New("nothing to plot")
	}
	p := plot.New()
	p.Title.Text, p.X.Label.Text, p.Y.Label.Text = c.Title, c.X, c.Y
	p.Legend.Top, p.Legend.Left = true, c.LogY
	p.Legend.XOffs, p.Legend.YOffs = -vg.Points(8), -vg.Points(4)
	p.Legend.Padding = vg.Points(3)
	if len(c.bars) > 0 {
		return p, c.drawBars(p)
	}
	p.Add(plotter.NewGrid())
	labels := slices.Clone(c.Stressed) // with a colour each
	for _, l := range c.lines {
		if c.Stressed == nil && l.style != reference && !slices.Contains(labels, l.label) {
			labels = append(labels, l.label)
		}
	}
	for _, coloured := range []bool{false, true} { // the grey ones lie below
		for _, l := range c.lines {
			if i := slices.Index(labels, l.label); i >= 0 == coloured {
				if err := l.draw(p, i, c.Top == 0); err != nil {
					return nil, err
				}
			}
		}
	}
	c.scale(p, len(labels)+1)
	return p, nil
}

// colour returns the i-th colour, or grey for -1.
func colour(i int) color.Color {
	if i < 0 {
		return color.Gray{Y: 200}
	}
	return plotutil.Color(i)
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
	if c.Top != 0 {
		if p.Y.Max = c.Top; c.LogX { // curves fall to the right, which leaves this corner free
			p.Legend.Top, p.Legend.Left, p.Legend.XOffs, p.Legend.YOffs = false, true, vg.Points(8), vg.Points(4)
		}
		return
	}

	// On the left each marker precedes its label, so a viewer with a wider font cannot make them overlap.
	p.Legend.Left = true
	p.Legend.XOffs = vg.Points(8)
	if !c.LogY {
		p.Y.Min, p.Y.Max = 0, p.Y.Max*(1.1+0.05*float64(labels))
		return
	}
	p.Y.Scale, p.Y.Tick.Marker = plot.LogScale{}, plot.LogTicks{Prec: -1}
	p.Y.Min, p.Y.Max = 1, p.Y.Max*20
}

// ranged is a list of points with error bars.
type ranged struct {
	plotter.XYs
	plotter.YErrors
}

func (l *line) draw(p *plot.Plot, i int, dotted bool) error {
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
	line.Color, dots.Color, dots.Shape = colour(i), colour(i), draw.CircleGlyph{}
	if !dotted {
		line.Width, dots.Radius = vg.Points(float64(2+min(i, 0))), 0
	}

	switch l.style {
	case solid:
		p.Add(line, dots)
		if i >= 0 {
			p.Legend.Add(l.label, line, dots)
		}
	case dashed:
		line.Dashes = plotutil.Dashes(1)
		p.Add(line, dots)
	case reference:
		line.Color, line.Dashes = color.Gray{Y: 120}, plotutil.Dashes(1)
		p.Add(line)
		p.Legend.Add(l.label, line)
	case marks:
		dots.Shape, dots.Radius = draw.RingGlyph{}, vg.Points(4)
		p.Add(dots)
		p.Legend.Add(l.label, dots)
	}

	if !bars {
		return nil
	}
	around, err := plotter.NewYErrorBars(pts)
	if err != nil {
		return err
	}
	around.Color = colour(i)
	p.Add(around)
	return nil
}

type bar struct {
	label, note string
	length      float64
}

// AddBar adds a horizontal bar below the others, with a note at its end. A chart has bars or lines.
func (c *Chart) AddBar(label string, length float64, note string) {
	c.bars = append(c.bars, bar{label, note, length})
}

func (c *Chart) drawBars(p *plot.Plot) error {
	var names []string
	var notes plotter.XYLabels
	for i, b := range slices.Backward(c.bars) {
		drawn, err := plotter.NewBarChart(plotter.Values{b.length}, vg.Points(12))
		if err != nil {
			return err
		}
		drawn.XMin, drawn.Horizontal, drawn.Color, drawn.LineStyle.Width = float64(len(c.bars)-1-i), true, colour(slices.Index(c.Stressed, b.label)), 0
		p.Add(drawn)
		names, notes.XYs, notes.Labels = append(names, b.label), append(notes.XYs, plotter.XY{X: b.length, Y: drawn.XMin}), append(notes.Labels, "  "+b.note)
	}
	labels, err := plotter.NewLabels(notes)
	if err != nil {
		return err
	}
	for i := range labels.TextStyle {
		labels.TextStyle[i].YAlign = text.YCenter
	}
	p.Add(labels)
	p.NominalY(names...)
	return nil
}

// Page draws charts under a title, in the format svg or png. The first of several takes the left half.
func Page(format, title string, charts ...*Chart) ([]byte, error) {
	width, height := 7*vg.Inch, 4.5*vg.Inch
	if len(charts) > 1 {
		width, height = 12*vg.Inch, max(height, vg.Length(len(charts)-1)*3.5*vg.Inch)
	}
	canvas, err := draw.NewFormattedCanvas(width, height, format)
	if err != nil {
		return nil, err
	}
	page := draw.New(canvas)
	if title != "" {
		style := plot.New().Title.TextStyle
		style.Font.Size = 15
		page.FillText(style, vg.Point{X: width / 2, Y: height - 8}, title)
		page = draw.Crop(page, 8, -8, 8, -24-style.Height(title))
	}
	for i, c := range charts {
		p, err := c.plot()
		if err != nil {
			return nil, err
		}
		if i > 0 {
			p.Draw(draw.Tiles{Cols: 2, Rows: len(charts) - 1, PadX: 20, PadY: 14}.At(page, 1, i-1))
		} else {
			p.Draw(draw.Tiles{Cols: min(len(charts), 2), Rows: 1, PadX: 20}.At(page, 0, 0))
		}
	}
	var b bytes.Buffer
	_, err = canvas.WriteTo(&b)
	return b.Bytes(), err
}

// SavePage writes a Page, in the format that the name of the file ends in.
func SavePage(file, title string, charts ...*Chart) error {
	b, err := Page(strings.TrimPrefix(strings.ToLower(filepath.Ext(file)), "."), title, charts...)
	if err == nil {
		err = os.WriteFile(file, b, 0o666)
	}
	if err != nil {
		return fmt.Errorf("bench: plot: %w", err)
	}
	return nil
}
