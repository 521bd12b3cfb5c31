// Package doctor implements the checks of "ringrun doctor", which finds problems that would keep peers
// on a set of hosts from training together, or slow them down.
//
// A [Servant] on each host collects local [Facts] and tests the network paths to the other hosts
// ([Probe]). [JudgeHost], [JudgeName], [JudgeClock] and [JudgePair] do no I/O: they turn the results into
// findings, each with a cause and a remedy, and [Print] formats these.
package doctor

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"charm.land/lipgloss/v2"
	"charm.land/lipgloss/v2/table"
)

// A Status is the severity of a finding.
type Status string

const (
	OK   Status = "ok"
	Warn Status = "warn" // a run works, but slowly or unreliably
	Fail Status = "fail" // a run does not work
)

// A Finding is the result of one check.
type Finding struct {
	Status Status `json:"status"`
	Host   string `json:"host"`
	To     string `json:"to,omitempty"` // the other host of a pair
	Check  string `json:"check"`
	Found  string `json:"found"`
	Cause  string `json:"cause,omitempty"`
	Remedy string `json:"remedy,omitempty"`
}

// Where names the host, or the pair of hosts.
func (f Finding) Where() string {
	if f.To == "" {
		return f.Host
	}
	return f.Host + " → " + f.To
}

// Sick reports whether any finding has the status Fail.
func Sick(findings []Finding) bool {
	return slices.ContainsFunc(findings, func(f Finding) bool { return f.Status == Fail })
}

// A Trouble is an error with a cause and a remedy.
type Trouble struct {
	Said   string // the original message of the system, ssh, …; may be empty
	Cause  string
	Remedy string
}

func (t *Trouble) Error() string {
	if t.Said == "" {
		return t.Cause + "; " + t.Remedy
	}
	return t.Said + ": " + t.Cause + "; " + t.Remedy
}

// A checklist collects the findings about one host or pair.
type checklist struct {
	host, to string
	findings []Finding
}

func (p *checklist) add(s Status, check, cause, remedy, format string, args ...any) {
	p.findings = append(p.findings, Finding{
		Status: s, Host: p.host, To: p.to, Check: check, Found: fmt.Sprintf(format, args...), Cause: cause, Remedy: remedy,
	})
}

func (p *checklist) ok(check, format string, args ...any) { p.add(OK, check, "", "", format, args...) }

var (
	cell   = lipgloss.NewStyle().Padding(0, 1)
	head   = cell.Bold(true)
	strong = lipgloss.NewStyle().Bold(true)
	marks  = map[Status]lipgloss.Style{
		OK:   cell.Foreground(lipgloss.Green),
		Warn: cell.Foreground(lipgloss.Yellow).Bold(true),
		Fail: cell.Foreground(lipgloss.Red).Bold(true),
	}
)

// Print writes a table of all findings, then the cause and remedy of each warning and failure.
// The table is wrapped to width columns, unless width is 0.
func Print(w io.Writer, findings []Finding, width int, colour bool) error {
	t := table.New().Headers("", "WHERE", "CHECK", "FOUND").Border(lipgloss.HiddenBorder()).Wrap(true).
		StyleFunc(func(row, col int) lipgloss.Style {
			switch {
			case row == table.HeaderRow:
				return head
			case col == 0 && row < len(findings):
				return marks[findings[row].Status]
			}
			return cell
		})
	for _, f := range findings {
		t.Row(string(f.Status), f.Where(), f.Check, f.Found)
	}
	if width > 0 && lipgloss.Width(t.String()) > width {
		t = t.Width(width)
	}
	var b strings.Builder
	fmt.Fprintln(&b, t)
	bad := 0
	for _, f := range findings {
		if f.Status != OK {
			bad++
			fmt.Fprintf(&b, "%s\n", advice(f))
		}
	}
	fmt.Fprintln(&b, verdictLine(findings, bad))
	text := b.String()
	if !colour {
		text = plainText(text)
	}
	_, err := io.WriteString(w, text)
	return err
}

func advice(f Finding) string {
	return fmt.Sprintf("%s %s: %s\n  cause:  %s\n  remedy: %s\n",
		marks[f.Status].Padding(0).Render(string(f.Status)), strong.Render(f.Where()+", "+f.Check), f.Found, f.Cause, f.Remedy)
}

func verdictLine(findings []Finding, bad int) string {
	switch {
	case Sick(findings):
		return strong.Render("A run would not work.")
	case bad > 0:
		return strong.Render("A run would work.") + " See the warnings above."
	}
	return strong.Render("All is well.")
}

// style matches the ANSI escape sequences that lipgloss writes.
var style = regexp.MustCompile("\x1b\\[[^m]*m")

// plainText removes colours, and blanks at the ends of lines.
func plainText(text string) string {
	var b strings.Builder
	for line := range strings.Lines(style.ReplaceAllString(text, "")) {
		b.WriteString(strings.TrimRight(line, " \n") + "\n")
	}
	return b.String()
}

// Rounds schedules the probes among n hosts as a round-robin tournament: each pair occurs once, and no
// host is in two pairs of one round, so that concurrent measurements do not share a host's link.
func Rounds(n int) [][][2]int {
	m := n + n%2 // if n is odd, one host sits out each round
	var rounds [][][2]int
	for r := range m - 1 {
		var round [][2]int
		for i := range m / 2 {
			a, b := seat(r, i, m), seat(r, m-1-i, m)
			if a < n && b < n {
				round = append(round, [2]int{min(a, b), max(a, b)})
			}
		}
		rounds = append(rounds, round)
	}
	return rounds
}

// seat returns the host at position i in round r among m hosts. All but the last rotate.
func seat(r, i, m int) int {
	if i == m-1 {
		return m - 1
	}
	return (r + i) % (m - 1)
}
