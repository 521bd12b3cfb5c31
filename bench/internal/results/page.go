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
			metrics := strings.Fields(strings.ReplaceAll(match[2], "\t", ", "))
			fmt.Fprintf(&summary, "%s: %s\n", match[1], strings.Join(metrics, " "))
		} else if !isGo && !singleTurn.MatchString(line) {
			fmt.Fprintln(&summary, strings.TrimRight(line, " \n"))
		}
	}
	return summary.String()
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
