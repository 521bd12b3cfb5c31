package docs

import (
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var (
	measurement = regexp.MustCompile("(?s)```console\n\\$ ([^\n]+)\n(.*?)```")
	shellBlock  = regexp.MustCompile("(?s)```sh\n(.*?)```")
	number      = regexp.MustCompile(`\d+(?:\.\d+)?`)
)

// TestResultsAreMeasured checks each section of the page of results against bench/output.md. The section's commands must
// be there, and each figure in its tables must be a rounded figure of their output.
func TestResultsAreMeasured(t *testing.T) {
	outputs := make(map[string]string)
	for _, m := range measurement.FindAllStringSubmatch(readPage(t, "../bench/output.md"), -1) {
		outputs[m[1]] = m[2]
	}

	checked := 0
	for _, section := range strings.Split(readPage(t, "bench/results.md"), "\n## ") {
		title, _, _ := strings.Cut(section, "\n")
		var measured []string
		for _, block := range shellBlock.FindAllStringSubmatch(section, -1) {
			for command := range strings.SplitSeq(strings.TrimSpace(block[1]), "\n") {
				output, found := outputs[command]
				if !found {
					t.Errorf("%s: bench/output.md does not have the command %s", title, command)
				}
				measured = append(measured, number.FindAllString(output, -1)...)
			}
		}

		for _, figure := range tableFigures(section) {
			checked++
			if !slices.ContainsFunc(measured, func(exact string) bool { return roundsTo(exact, figure) }) {
				t.Errorf("%s: no figure of the commands' output rounds to %s", title, figure)
			}
		}
	}
	if checked < 20 {
		t.Errorf("only %d figures were found", checked)
	}
}

// tableFigures returns the numbers in the tables of a text. The first row and column hold labels, and are left out, as
// are cells with links.
func tableFigures(text string) (figures []string) {
	inBody := false
	for line := range strings.Lines(text) {
		switch {
		case !strings.HasPrefix(line, "|"):
			inBody = false
		case strings.HasPrefix(line, "|--"):
			inBody = true
		case inBody:
			for _, cell := range strings.Split(line, "|")[2:] {
				if !strings.Contains(cell, "](") {
					figures = append(figures, number.FindAllString(cell, -1)...)
				}
			}
		}
	}
	return figures
}

// roundsTo reports whether rounded is exact with fewer decimals. A half may be rounded either way.
func roundsTo(exact, rounded string) bool {
	x, _ := strconv.ParseFloat(exact, 64) // both have matched number
	y, _ := strconv.ParseFloat(rounded, 64)
	_, decimals, _ := strings.Cut(rounded, ".")
	return math.Abs(x-y) <= 0.5*math.Pow10(-len(decimals))+1e-9
}
