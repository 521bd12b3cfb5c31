package control

import (
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/term"
)

// Fitting the table of ringrun status to a screen.

// screenWidth returns 0 unless out is a terminal, so that a script which reads the output gets one row for each peer.
// The variable COLUMNS counts only for a terminal that does not know its width.
func screenWidth(out *os.File) int {
	if !term.IsTerminal(int(out.Fd())) {
		return 0
	}
	if width, _, err := term.GetSize(int(out.Fd())); err == nil && width > 0 {
		return width
	}

	width, _ := strconv.Atoi(os.Getenv("COLUMNS")) // 0 if it is not set
	return max(width, 0)
}

// statusTable renders rows with the columns of statusHeads. If they are wider than a width above 0, the columns that rank
// last in columnPriority move into further tables, which repeat the column PEER.
func statusTable(rows [][]string, width int) string {
	widths := columnWidths(statusHeads, rows)
	left := slices.DeleteFunc(slices.Clone(columnPriority), func(name string) bool {
		return name == "PEER" || !slices.Contains(statusHeads, name)
	})

	var tables []string
	for len(left) > 0 {
		shown := make([]int, len(widths))
		show := func(name string) {
			column := slices.Index(statusHeads, name)
			shown[column] = widths[column]
		}

		// A table takes at least one column besides PEER, however wide that is.
		show("PEER")
		for taken := 0; len(left) > 0; taken++ {
			wider := total(shown) + topGap + widths[slices.Index(statusHeads, left[0])]
			if taken > 0 && width > 0 && wider > width {
				break
			}
			show(left[0])
			left = left[1:]
		}

		table := topRow(statusHeads, shown) + "\n"
		for _, row := range rows {
			table += topRow(row, shown) + "\n"
		}
		tables = append(tables, table)
	}
	return strings.Join(tables, "\n")
}
