package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

var (
	// A measurement is a block of code with one command and its output.
	measurement    = regexp.MustCompile("(?s)```console\n\\$ ([^\n]+)\n.*?```")
	conditionsLine = regexp.MustCompile(`(?m)^All figures are from .*$`)

	// singleTurn matches the lines that ringbench prints after each run.
	singleTurn = regexp.MustCompile(`^# \w+(, \w+)?: [\d.]+ m?s\b`)
	// goMetrics matches the result of a Go benchmark: its name, and the metrics after the number of turns.
	goMetrics = regexp.MustCompile(`^Benchmark(\S+?)(?:-\d+)?\s+\d+\t(.+)`)
)

// fill returns the page with new conditions, and with a new output in each measurement.
func fill(page, conditions string, run func(command string) (string, error)) (string, error) {
	var failures []error
	page = measurement.ReplaceAllStringFunc(page, func(block string) string {
		command := measurement.FindStringSubmatch(block)[1]
		output, err := run(command)
		summary := summarize(command, output)
		if err == nil && summary == "" {
			err = fmt.Errorf("%s has printed no result", command)
		}

		failures = append(failures, err)
		return "```console\n$ " + command + "\n" + summary + "```"
	})
	return conditionsLine.ReplaceAllLiteralString(page, "All figures are from "+conditions+"."), errors.Join(failures...)
}

// summarize returns the lines of an output that are about all turns.
func summarize(command, output string) string {
	isGo := strings.HasPrefix(command, "go test ")
	var summary strings.Builder
	for line := range strings.Lines(output) {
		if match := goMetrics.FindStringSubmatch(line); match != nil {
			fmt.Fprintf(&summary, "%s: %s\n", match[1], withRanges(strings.Fields(match[2])))
		} else if !isGo && !singleTurn.MatchString(line) {
			fmt.Fprintln(&summary, strings.TrimRight(line, " \n"))
		}
	}
	return summary.String()
}

// withRanges formats the metrics of a Go benchmark, whose words are a value and its unit by turns. The units min-UNIT and
// max-UNIT become the range of UNIT.
func withRanges(words []string) string {
	values := map[string]string{}
	var units []string
	for i := 1; i < len(words); i += 2 {
		values[words[i]] = words[i-1]
		if !strings.HasPrefix(words[i], "min-") && !strings.HasPrefix(words[i], "max-") {
			units = append(units, words[i])
		}
	}

	var metrics []string
	for _, unit := range units {
		text := values[unit] + " " + unit
		if low, hasRange := values["min-"+unit]; hasRange {
			text += fmt.Sprintf(" (%s to %s)", low, values["max-"+unit])
		}
		metrics = append(metrics, text)
	}
	return strings.Join(metrics, ", ")
}

// unsetVariables returns the variables that the commands of a page use, and that the environment lacks.
func unsetVariables(page string) (names []string) {
	for _, match := range measurement.FindAllStringSubmatch(page, -1) {
		os.Expand(match[1], func(name string) string {
			if os.Getenv(name) == "" && !slices.Contains(names, name) {
				names = append(names, name)
			}
			return ""
		})
	}
	return names
}
