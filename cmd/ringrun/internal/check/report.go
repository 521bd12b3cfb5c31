package check

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"
)

// A Verdict is the result of a trial, or of all.
type Verdict string

// The verdicts.
const (
	Same      Verdict = "same"
	Different Verdict = "different"
	Unknown   Verdict = "unknown"
)

var exitStatuses = map[Verdict]int{Same: 0, Different: 1, Unknown: 3}

// A Report is the output of -json.
type Report struct {
	Verdict Verdict `json:"verdict"`
	// Steps is the number of steps that were compared.
	Steps      int      `json:"steps"`
	Trials     []Trial  `json:"trials"`
	NotCovered []string `json:"not_covered,omitempty"`

	coverage string
	notes    []string
}

// A Trial is one line of a Report.
type Trial struct {
	Name    string  `json:"name"`
	Verdict Verdict `json:"verdict"`
	// Step is the first that differs, and Tensor names a tensor or a value that differs there.
	Step   int      `json:"step,omitempty"`
	Tensor string   `json:"tensor,omitempty"`
	Files  []string `json:"files,omitempty"`
	// Detail and Advice are for people.
	Detail string `json:"detail,omitempty"`
	Advice string `json:"advice,omitempty"`

	// output has the last lines of a run that has failed.
	output []string
}

func newReport(steps int, trials ...Trial) *Report {
	r := &Report{Verdict: Same, Steps: steps, Trials: trials}
	for _, t := range trials {
		if t.Verdict != Same && r.Verdict != Different {
			r.Verdict = t.Verdict
		}
	}
	return r
}

// printOutput prints the last lines of the runs that have failed.
func (r *Report) printOutput(w io.Writer) {
	for _, t := range r.Trials {
		if len(t.output) > 0 {
			fmt.Fprintf(w, "ringrun: the last output of %q:\n%s\n", t.Name, strings.Join(t.output, "\n"))
		}
	}
}

func (r *Report) print(w io.Writer) {
	var lines, advice []string
	for _, t := range r.Trials {
		lines = append(lines, fmt.Sprintf("%-*s  %s", len(killName), t.Name, t.summary()))
		if t.Advice != "" && !slices.Contains(advice, t.Advice) {
			advice = append(advice, t.Advice)
		}
	}

	lines = slices.Concat(lines, advice, r.notes)
	if r.coverage != "" {
		lines = append(lines, r.coverage)
	}
	for _, text := range r.NotCovered {
		lines = append(lines, "Not covered: "+text)
	}
	printLines(w, lines)
}

func printLines(w io.Writer, lines []string) {
	// Names and values come from the program, and must not steer the terminal.
	for _, line := range lines {
		fmt.Fprintln(w, strings.Join(strings.FieldsFunc(line, unicode.IsControl), " "))
	}
}

func (t Trial) summary() string {
	switch {
	case t.Verdict == Unknown:
		return "cannot tell: " + t.Detail
	case t.Verdict == Different && t.Tensor != "":
		return "DIFFERENT " + t.Detail
	case t.Verdict == Different:
		return "DIFFERENT: " + t.Detail
	case t.Detail != "":
		return "same, " + t.Detail
	}
	return "same"
}
