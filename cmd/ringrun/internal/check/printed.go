package check

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
)

// A sum of losses that is not in the state changes no weight and no file. It shows only in what the program prints for the
// epoch of a resume. This file finds such a line. It yields a note and not a verdict, since nothing tells a loss from a
// duration that happens to be equal in two runs.

// fraction matches the numbers that are compared. Whole numbers, such as that of the epoch, identify a line.
var fraction = regexp.MustCompile(`-?\d+\.\d+(?:[eE][-+]?\d+)?`)

// A printedLine is a line of a worker. Its frame is the text with a line break for each fraction, so lines of one frame have equally many.
type printedLine struct {
	text, frame string
	fractions   []string
}

func parsePrinted(text string) printedLine {
	return printedLine{text, fraction.ReplaceAllString(text, "\n"), fraction.FindAllString(text, -1)}
}

func byFrame(lines []string) map[string][]printedLine {
	frames := map[string][]printedLine{}
	for _, text := range lines {
		line := parsePrinted(text)
		frames[line.frame] = append(frames[line.frame], line)
	}
	return frames
}

// A column is one fraction in all lines that differ only in their numbers.
type column struct {
	form  string
	index int
}

func (l printedLine) column(index int) column {
	return column{numbers.ReplaceAllString(l.frame, ""), index}
}

// varyingColumns returns the columns that differ between two undisturbed runs, as durations do.
func varyingColumns(first, again map[string][]printedLine) map[column]bool {
	varies := map[column]bool{}
	for frame, lines := range first {
		for i, line := range lines {
			for index, number := range line.fractions {
				if others := again[frame]; i >= len(others) || others[i].fractions[index] != number {
					varies[line.column(index)] = true
				}
			}
		}
	}
	return varies
}

// describePrinted returns a note on the first line that a resumed run has printed with other numbers, if there is one.
func describePrinted(first, again, resumed *run) []string {
	// A run that has printed more may lack the line in question.
	if max(len(first.printed), len(again.printed)) >= keptPrinted {
		return nil
	}
	wanted := byFrame(first.printed)
	varies := varyingColumns(wanted, byFrame(again.printed))

	for _, text := range resumed.printed {
		line := parsePrinted(text)
		agrees := func(other printedLine) bool {
			for index, number := range line.fractions {
				if number != other.fractions[index] && !varies[line.column(index)] {
					return false
				}
			}
			return true
		}
		candidates := wanted[line.frame]
		if len(candidates) == 0 || slices.ContainsFunc(candidates, agrees) {
			continue
		}

		const longest = 100
		instead := "which an undisturbed run does not"
		if len(candidates) == 1 {
			instead = fmt.Sprintf("instead of %q", console.Cut(candidates[0].text, longest))
		}
		return []string{fmt.Sprintf("After a resume the program prints %q, %s. If that is a sum or a mean over the batches, give its variable to Ring.Total.",
			console.Cut(text, longest), instead)}
	}
	return nil
}
