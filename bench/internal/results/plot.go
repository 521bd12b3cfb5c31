package main

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/bench/chart"
)

// The table of efficiencies of ringbench versus-ddp has a column for each number of hosts:
//
//	efficiency (ms/step) with             1             2
//	          ringrun.Replica  0.995 (1333)  0.981 (1352)
var (
	efficiencyTable = regexp.MustCompile("efficiency \\(ms/step\\) with([ \\d]+)\n([^`]+)")
	efficiencyCell  = regexp.MustCompile(`([\d.]+) \(\d+\)`)
)

// A curve has the efficiency of one system for each number of hosts.
type curve struct {
	system string
	points []chart.Point
}

// plotScaling draws the page's table of efficiencies. The speedups lie close together, so a second chart shows what each lacks.
func plotScaling(file, page string) error {
	curves, err := readCurves(page)
	if err != nil {
		return err
	}

	speedup := &chart.Chart{Title: "Speedup", X: "hosts", Y: "times the samples/s of one process"}
	lost := &chart.Chart{Title: "The cost of communication; lower is better", X: "hosts", Y: "% of a step"}
	for _, curve := range curves {
		for _, point := range curve.points {
			hosts, efficiency := point.X, point.Y
			speedup.Add(curve.system, chart.Point{X: hosts, Y: hosts * efficiency}, fmt.Sprint(hosts))
			lost.Add(curve.system, chart.Point{X: hosts, Y: 100 * (1 - efficiency)}, fmt.Sprint(hosts))
		}
	}
	return chart.SavePage(file, "", speedup, lost)
}

func readCurves(page string) ([]curve, error) {
	table := efficiencyTable.FindStringSubmatch(page)
	if table == nil {
		return nil, errors.New("the output has no table of efficiencies")
	}
	hosts := strings.Fields(table[1])

	var curves []curve
	for line := range strings.Lines(table[2]) {
		cells := efficiencyCell.FindAllStringSubmatch(line, -1)
		if len(cells) != len(hosts) {
			return nil, fmt.Errorf("a line of efficiencies has %d figures, not %d: %s", len(cells), len(hosts), line)
		}

		system, _, _ := strings.Cut(line, cells[0][0])
		next := curve{system: strings.TrimSpace(system)}
		for i, cell := range cells {
			x, errX := strconv.ParseFloat(hosts[i], 64)
			y, errY := strconv.ParseFloat(cell[1], 64)
			if err := errors.Join(errX, errY); err != nil {
				return nil, err
			}
			next.points = append(next.points, chart.Point{X: x, Y: y})
		}
		curves = append(curves, next)
	}
	return curves, nil
}
