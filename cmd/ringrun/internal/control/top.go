package control

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	tea "charm.land/bubbletea/v2"
	"charm.land/lipgloss/v2"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/urfave/cli/v3"
	"golang.org/x/term"
)

// TopCommand returns "ringrun top", a full-screen Bubble Tea program. It polls all peers every second and
// shows the rows and remarks of "ringrun status", dropping the columns and peers that do not fit.
func TopCommand() *cli.Command {
	return &cli.Command{
		Name: "top", Usage: "show the status live, with rates", ArgsUsage: "[ADDR]",
		Flags: runs.AskFlags(nil),
		Action: runs.Asking(func(ctx context.Context, c *cli.Command, a *runs.Client) error {
			if !term.IsTerminal(int(os.Stdout.Fd())) {
				return console.Usagef("top needs a terminal; ringrun status -json prints the same once")
			}
			_, err := tea.NewProgram(topModel{ask: a, ctx: ctx}, tea.WithContext(ctx)).Run()
			return err
		}),
	}
}

const topEvery = time.Second

// A topModel is the state of the screen, and implements tea.Model.
type topModel struct {
	ctx     context.Context
	ask     *runs.Client
	answers []runs.Answer // of the last successful poll
	before  []runs.Answer // of the poll before it
	took    time.Duration // between these two polls
	at      time.Time
	err     error // of the last poll

	width, height int // of the screen; 0: unlimited
}

// update is the message that carries the result of a poll.
type update struct {
	answers []runs.Answer
	err     error
	at      time.Time
}

func (m topModel) poll() tea.Msg {
	answers, err := m.ask.All(m.ctx)
	return update{answers, err, time.Now()}
}

func (m topModel) Init() tea.Cmd { return m.poll }

func (m topModel) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	switch msg := msg.(type) {
	case tea.KeyPressMsg:
		if k := msg.String(); k == "q" || k == "ctrl+c" || k == "esc" {
			return m, tea.Quit
		}
	case tea.WindowSizeMsg:
		m.width, m.height = msg.Width, msg.Height
	case update:
		if m.err = msg.err; msg.err == nil {
			m.before, m.answers, m.took, m.at = m.answers, msg.answers, msg.at.Sub(m.at), msg.at
		}
		return m, tea.Tick(topEvery, func(time.Time) tea.Msg { return m.poll() })
	}
	return m, nil
}

func (m topModel) View() tea.View {
	v := tea.NewView(m.text())
	v.AltScreen = true
	return v
}

// ended reports whether the run has answered before, and all its workers are gone now.
func (m topModel) ended() bool {
	return m.answers != nil && errors.Is(m.err, syscall.ECONNREFUSED)
}

// columnPriority lists the columns, most important first. A narrow screen drops the last ones.
var columnPriority = []string{"PEER", "NOW", "STEPS", "COMPUTE", "REDUCE", "WAIT", "STEP/S", "SHARE", "RANK", "SENT/S", "MEMORY", "HOST", "ADDRESS", "VIEW"}

// Widths of the NOW column. Its text changes constantly, so it has a minimum width, lest other columns
// flicker in and out. On a narrow screen it is truncated to widestNow.
const (
	usualNow  = len("computing 999ms")
	widestNow = 24
)

// table renders the rows and columns that fit when other text takes above lines, and describes the rest.
func (m topModel) table(above int) (text, omitted string) {
	heads := append(slices.Clone(statusHeads), "SENT/S")
	rows := rowsOf(m.answers)
	for i, a := range m.answers {
		rows[i] = append(rows[i], m.sendRate(a))
	}
	var without []string
	shown := m.shown(len(rows) - max(0, above+len(rows)-m.height))
	if n := len(rows) - len(shown); n > 0 {
		without = append(without, console.Count(n, "peer"))
	}
	widths := columnWidths(heads, rows)
	now := slices.Index(heads, "NOW")
	widths[now] = max(widths[now], usualNow)
	if m.width > 0 && total(widths) > m.width {
		widths[now] = min(widths[now], widestNow)
	}
	if m.ended() {
		widths[now] = 0
	}
	var narrow []string
	for _, name := range slices.Backward(columnPriority) {
		if m.width == 0 || total(widths) <= m.width {
			break
		}
		widths[slices.Index(heads, name)] = 0
		narrow = append(narrow, name)
	}
	if len(narrow) > 0 {
		without = append(without, strings.Join(narrow, ", "))
	}
	lines := []string{topHead.Render(topRow(heads, widths))}
	for _, i := range shown {
		line := topRow(rows[i], widths)
		if m.answers[i].Err != nil {
			line = topAlarm.Render(line)
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n"), strings.Join(without, "; ")
}

// shown returns the indexes of n peers in ring order, preferring those that do not answer or have a remark.
func (m topModel) shown(n int) []int {
	n = max(n, 1)
	if m.height == 0 {
		n = len(m.answers)
	}
	said := strings.Join(remarks(m.answers), "\n")
	var first, rest []int
	for i, a := range m.answers {
		if a.Err != nil || strings.Contains(said, a.Peer.ID) {
			first = append(first, i)
		} else {
			rest = append(rest, i)
		}
	}
	all := append(first, rest...)[:min(n, len(m.answers))]
	slices.Sort(all)
	return all
}

const topGap = 2 // between columns

func columnWidths(heads []string, rows [][]string) []int {
	widths := make([]int, len(heads))
	for _, row := range append([][]string{heads}, rows...) {
		for i, cell := range row {
			widths[i] = max(widths[i], lipgloss.Width(cell))
		}
	}
	return widths
}

func total(widths []int) int {
	sum := -topGap
	for _, w := range widths {
		if w > 0 {
			sum += w + topGap
		}
	}
	return sum
}

// topRow formats one row, skipping columns of width 0.
func topRow(cells []string, widths []int) string {
	var b strings.Builder
	for i, cell := range cells {
		if widths[i] == 0 {
			continue
		}
		fmt.Fprintf(&b, "%-*s", widths[i]+topGap, console.Cut(cell, widths[i]))
	}
	return strings.TrimRight(b.String(), " ")
}

// sendRate formats the bytes per second that a peer has sent since the previous poll.
func (m topModel) sendRate(a runs.Answer) string {
	i := slices.IndexFunc(m.before, func(b runs.Answer) bool { return b.Peer.ID == a.Peer.ID })
	if i < 0 || a.Err != nil || m.before[i].Epoch != a.Epoch || a.Sent < m.before[i].Sent || m.took <= 0 {
		return "-"
	}
	return fmt.Sprintf("%.1f MB", float64(a.Sent-m.before[i].Sent)/m.took.Seconds()/1e6)
}

var (
	topHead  = lipgloss.NewStyle().Bold(true)
	topAlarm = lipgloss.NewStyle().Bold(true).Foreground(lipgloss.Red)
	topWarn  = lipgloss.NewStyle().Foreground(lipgloss.Yellow)
	topFaint = lipgloss.NewStyle().Faint(true)
)

// text renders the whole screen. The last line lists what did not fit.
func (m topModel) text() string {
	var top []string
	switch {
	case m.ended():
		top = append(top, m.wrap(topAlarm, "the run has ended; this is the last status that its peers reported"))
	case m.err != nil:
		top = append(top, m.wrap(topAlarm, m.err.Error()))
	case m.answers == nil:
		top = append(top, "asking "+m.ask.Addr+" …")
	}
	if len(m.answers) == 0 {
		return strings.Join(append(top, topFaint.Render("q quits")), "\n")
	}
	top = append(top, m.wrap(lipgloss.NewStyle(), m.summary()))
	if m.err == nil {
		top = append(top, m.ring())
		for _, r := range remarks(m.answers) {
			top = append(top, m.wrap(topWarn, r))
		}
	}
	above := strings.Join(top, "\n")
	table, omitted := m.table(lipgloss.Height(above) + 3) // a blank line, the header, the last line
	last := "q quits"
	if omitted != "" {
		last += "; not on this screen: " + omitted
	}
	return above + "\n\n" + table + "\n" + m.cut(topFaint, last)
}

// wrap wraps text to the screen's width; cut truncates it instead.
func (m topModel) wrap(s lipgloss.Style, text string) string {
	if m.width > 0 && lipgloss.Width(text) > m.width {
		s = s.Width(m.width)
	}
	return s.Render(text)
}

func (m topModel) cut(s lipgloss.Style, text string) string {
	if m.width > 0 {
		text = console.Cut(text, m.width)
	}
	return s.Render(text)
}

func (m topModel) summary() string {
	first := m.answers[max(0, slices.IndexFunc(m.answers, func(a runs.Answer) bool { return a.Err == nil }))].Status
	rate := 0.0
	if first.StepTime > 0 {
		rate = 1 / first.StepTime
	}
	parts := []string{
		fmt.Sprintf("view %d", first.Epoch), console.Count(len(m.answers), "peer"), fmt.Sprintf("%d steps", first.Steps),
		fmt.Sprintf("%.1f steps/s", rate), first.Transport + ", " + first.Codec,
	}
	for _, name := range slices.Sorted(maps.Keys(first.Observed)) {
		parts = append(parts, fmt.Sprintf("%s %.4g", name, float64(first.Observed[name])))
	}
	return strings.Join(parts, " · ")
}

// ring draws the peers in ring order, each with a symbol for its phase.
func (m topModel) ring() string {
	const legend = "● computes  ◌ reduces  ◆ applies  ○ waits"
	marks := map[elastic.Phase]string{
		elastic.Computing: "●", elastic.Reducing: "◌", elastic.Waiting: "○", elastic.Applying: "◆", elastic.Reserve: "○",
	}
	var names []string
	for _, a := range m.answers {
		mark := "✕"
		if a.Err == nil {
			mark = marks[a.Phase]
		}
		names = append(names, mark+" "+runs.ShortName(a.Peer.ID))
	}
	if len(names) > 1 {
		names = append(names, names[0])
	}
	line := strings.Join(names, " → ")
	switch room := m.width - lipgloss.Width(line); {
	case m.width == 0 || room >= len([]rune(legend))+4:
		return strings.ReplaceAll(line, "✕", topAlarm.Render("✕")) + topFaint.Render("    "+legend)
	case room < 0:
		return m.cut(lipgloss.NewStyle(), line) + "\n" + m.cut(topFaint, legend)
	}
	return strings.ReplaceAll(line, "✕", topAlarm.Render("✕")) + "\n" + m.cut(topFaint, legend)
}
