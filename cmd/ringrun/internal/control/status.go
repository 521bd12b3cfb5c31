// Package control implements the commands that inspect or change a run: status, top, ui, logs, stacks,
// autopsy, stop, drain and witness. They reach its peers through a runs.Client.
package control

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"charm.land/lipgloss/v2"
	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/settings"
)

// StatusCommand returns "ringrun status", which asks all peers for their status and prints a table with
// a row for each, followed by remarks on anything unusual. "ringrun top" reuses the rows and remarks.
func StatusCommand() *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show each peer, its steps, and where its time goes",
		ArgsUsage: "[ADDR]",
		Flags:     runs.AskFlags(settings.Table{{At: new(bool), Flag: "json", Help: "print one JSON object for each peer"}}),
		Action: runs.Asking(func(ctx context.Context, c *cli.Command, a *runs.Client) error {
			answers, err := a.All(ctx)
			if err != nil {
				return err
			}
			if c.Bool("json") {
				return printJSON(os.Stdout, answers)
			}
			return printStatus(os.Stdout, answers, screenWidth(os.Stdout))
		}),
	}
}

func printJSON(w io.Writer, answers []runs.Answer) error {
	enc, shares := json.NewEncoder(w), sharesOf(answers)
	for _, a := range answers {
		if share, ok := shares[a.Peer.ID]; ok && a.Err == nil {
			a.Share = share
		}
		line := struct {
			elastic.Status
			Addr  string `json:"addr"`
			Error string `json:"error,omitempty"`
		}{Status: a.Status, Addr: a.Peer.Addr}
		line.ID = a.Peer.ID
		if a.Err != nil {
			line.Error = a.Err.Error()
		}
		if err := enc.Encode(line); err != nil {
			return err
		}
	}
	return nil
}

// printStatus prints the table and the remarks for a screen of that width; 0 means no limit.
func printStatus(w io.Writer, answers []runs.Answer, width int) error {
	var text strings.Builder
	text.WriteString(statusTable(rowsOf(answers), width))
	for _, r := range slices.Concat(remarks(answers), latestLoss(answers)) {
		if width > 0 && lipgloss.Width(r) > width {
			r = strings.ReplaceAll(lipgloss.Wrap(r, width-2, ""), "\n", "\n  ")
		}
		text.WriteString(r + "\n")
	}

	_, err := io.WriteString(w, text.String())
	return err
}

// latestLoss returns a line with the loss of the first peer that reports one. A loop over Ring.Batches chooses the names of
// its values, so the line has all of them, or lossHint.
func latestLoss(answers []runs.Answer) (lines []string) {
	for _, a := range answers {
		if a.Err != nil {
			continue
		}

		// Scripts for torchrun count batches too, but have no shares.
		isOwnLoop := a.Unit == event.Batches && len(a.Shares) > 0
		var values []string
		for _, name := range slices.Sorted(maps.Keys(a.Observed)) {
			if isOwnLoop || name == "loss" {
				values = append(values, fmt.Sprintf("%s %.4g", name, float64(a.Observed[name])))
			}
		}

		if len(values) > 0 {
			return []string{fmt.Sprintf("%s at step %d", strings.Join(values, ", "), a.Steps)}
		}
		if isOwnLoop {
			lines = []string{lossHint}
		}
	}
	return lines
}

const lossHint = `to see the loss, call gorgonia.Read(cost, &value) before creating the machine, and ring.Solver(s, bridge.Average("loss", &value)); ` +
	"without a Ring, call Group.Observe"

const noneDialable = "no peer accepts incoming connections: no new peer can join, and losing another peer may stop the run. " +
	"If the last such peer was started with -port, repeat the same command on its host to bring it back"

func dialable(p elastic.StatusPeer) bool { return !membership.OnlyDialsOut(p.Addr) }

// remarks returns a line for each thing that needs the user's attention, most serious first.
func remarks(answers []runs.Answer) (all []string) {
	for _, a := range answers {
		if a.Err != nil && len(whyNot(a)) > longestWhy {
			all = append(all, fmt.Sprintf("%s does not answer: %s", a.Peer.ID, whyNot(a)))
		}
	}
	if split := describeSplit(answers); split != "" {
		return append([]string{split}, all...) // the split explains any waiting
	}
	if who := blocking(answers); who != "" {
		all = append(all, "all peers wait for "+who)
	}
	if view := runs.NewestView(answers); len(view) > 0 && !slices.ContainsFunc(view, dialable) {
		all = append(all, noneDialable)
	}
	all = append(all, largeContributions(answers)...)
	for _, s := range slow(answers) {
		all = append(all, s.String())
	}
	gain := 0.0
	for _, a := range answers {
		gain = max(gain, a.Gain)
	}
	if gain >= leastGain {
		all = append(all, fmt.Sprintf("faster peers get more samples: with even shares the slowest peer would compute %.1f times as long", gain))
	}
	if slices.ContainsFunc(answers, func(a runs.Answer) bool { return a.Lapsed }) {
		all = append(all, "no remaining peer writes checkpoints: start a peer with -checkpoint")
	}
	for _, a := range answers {
		if a.Missed > 0 {
			all = append(all, fmt.Sprintf("%s was sometimes late: %s completed without it", a.ID, console.Count(int(a.Missed), "step")))
		}
		if u := a.Unkept; u != nil {
			all = append(all, fmt.Sprintf("%s that %s printed are missing in %s on host %s: %s", console.Size(u.Bytes), a.ID, u.File, a.Host, u.Error))
		}
	}
	return slices.Concat(all, namedSets(answers), sparseRows(answers), routes(answers), lanes(answers))
}

// sparseRows returns a remark on the rows that have travelled in place of whole gradients, if any have.
func sparseRows(answers []runs.Answer) []string {
	var last elastic.StatusRows
	var total, peers, sent, steps uint64
	for _, a := range answers {
		if r := a.Rows; a.Err == nil && r != nil {
			total, peers, sent = total+r.Total, peers+1, sent+r.Sent
			if r.Step > last.Step {
				last, steps = *r, a.Steps
			}
		}
	}
	if peers == 0 {
		return nil
	}
	when := "in the last step"
	if last.Step < steps {
		when = fmt.Sprintf("most recently in step %d", last.Step)
	}
	return []string{fmt.Sprintf("gradients were sent as sparse rows %s: %d of %d (%.3g %%), %d from a peer on average; these peers have sent %d rows in all",
		when, last.Summed, last.Of, 100*float64(last.Summed)/float64(last.Of), sent/peers, total)}
}

// describeSplit describes how the workers are divided among views. It returns "" if all are in one.
func describeSplit(answers []runs.Answer) string {
	var groups [][]string // by view, the newest first
	var none, mute []string
	left := slices.DeleteFunc(slices.Clone(answers), func(a runs.Answer) bool {
		switch {
		case errors.As(a.Err, new(runs.Missing)) || a.Err == nil && a.Epoch == 0:
			none = append(none, a.Peer.ID)
		case a.Err != nil:
			mute = append(mute, a.Peer.ID)
		default:
			return false
		}
		return true
	})
	for len(left) > 0 {
		view := runs.IDs(runs.NewestView(left))
		var group []string
		left = slices.DeleteFunc(left, func(a runs.Answer) bool {
			in := slices.Contains(view, a.Peer.ID)
			if in {
				group = append(group, a.Peer.ID)
			}
			return in
		})
		if len(group) == 0 {
			break // the rest do not list their view
		}
		groups = append(groups, group)
	}
	if len(groups) < 2 && len(none) == 0 {
		return ""
	}
	var parts []string
	for _, g := range groups {
		parts = append(parts, fmt.Sprintf("%d with %s", len(g), g[0]))
	}
	if len(none) > 0 {
		parts = append(parts, fmt.Sprintf("%d in no view yet (%s)", len(none), console.Few(none)))
	}
	if len(mute) > 0 {
		parts = append(parts, fmt.Sprintf("%d without an answer (%s)", len(mute), console.Few(mute)))
	}
	what := "the group is still forming"
	if len(groups) > 1 {
		what = "the group has split"
	}
	return fmt.Sprintf("%s: of %s, %s", what, console.Count(len(answers), "worker"), strings.Join(parts, ", "))
}

// largeContributions returns a remark on each peer that contributed far more than the others, with the largest count
// that any peer reports.
func largeContributions(answers []runs.Answer) (all []string) {
	bounded := map[string]uint64{}
	unchanged := map[string]uint64{}
	for _, a := range answers {
		for id, n := range a.Bounded {
			bounded[id] = max(bounded[id], n)
		}
		for id, n := range a.Outliers {
			unchanged[id] = max(unchanged[id], n)
		}
	}

	remark := func(steps map[string]uint64, outcome string) {
		for _, id := range slices.Sorted(maps.Keys(steps)) {
			count := console.Count(int(steps[id]), "step")
			all = append(all, fmt.Sprintf("%s contributed far larger values than the other peers: its contribution was %s in %s (see -robust)", id, outcome, count))
		}
	}
	remark(bounded, "bounded")
	remark(unchanged, "used unchanged")
	return all
}

// slow lists the peers that any peer reports as slow, each once.
func slow(answers []runs.Answer) (all []elastic.Slow) {
	for _, a := range answers {
		for _, s := range a.Slow {
			if !slices.ContainsFunc(all, func(t elastic.Slow) bool { return t.ID == s.ID }) {
				all = append(all, s)
			}
		}
	}
	return all
}

// leastGain is the smallest speedup from uneven sample shares that gets a remark.
const leastGain = 1.05

var statusHeads = []string{"RANK", "PEER", "HOST", "ADDRESS", "VIEW", "STEPS", "STEP/S", "SHARE", "COMPUTE", "REDUCE", "WAIT", "NOW", "MEMORY"}

// rowsOf returns a row for each peer, with the columns of statusHeads.
func rowsOf(answers []runs.Answer) [][]string {
	shares := event.Percent(sharesOf(answers), runs.IDs(runs.Living(answers)))
	rows := make([][]string, len(answers))
	for i, a := range answers {
		share := "-" // the peer is new, or late
		if text, ok := shares[a.Peer.ID]; ok {
			if share = text + "%"; text == "0" {
				share = "reserve"
			}
		}
		rows[i] = rowOf(a, share)
	}
	return rows
}

// sharesOf returns each peer's share of the newest step that any of them reports.
func sharesOf(answers []runs.Answer) map[string]float64 {
	var newest elastic.Status
	for _, a := range answers {
		if a.Err == nil && len(a.Shares) > 0 && cmp.Or(cmp.Compare(a.Epoch, newest.Epoch), cmp.Compare(a.Steps, newest.Steps)) >= 0 {
			newest = a.Status
		}
	}
	return newest.Shares
}

// longestWhy is the longest error text that fits in the table; a longer one becomes a remark.
const longestWhy = 30

// whyNot returns the error of an answer on one line.
func whyNot(a runs.Answer) string {
	return strings.Join(strings.Fields(strings.ReplaceAll(a.Why(), "\n", "; ")), " ")
}

func rowOf(a runs.Answer, share string) []string {
	if errors.As(a.Err, new(runs.Missing)) {
		return []string{"-", a.Peer.ID, "", a.Peer.Addr, "-", "", "", "", "", "", "", a.Err.Error(), ""}
	}
	if a.Err != nil {
		why := whyNot(a)
		if len(why) > longestWhy {
			why = "no answer"
		}
		return []string{"?", a.Peer.ID, "", a.Peer.Addr, "", "", "", "", "", "", "", why, ""}
	}
	s := a.Status
	total := 0.0
	for _, d := range s.Spent {
		total += d
	}
	spent := func(phases ...elastic.Phase) string {
		part := 0.0
		for _, p := range phases {
			part += s.Spent[p]
		}
		return fmt.Sprintf("%.0f%%", 100*part/max(total, 1e-9))
	}
	rate := "-"
	if s.StepTime > 0 {
		rate = fmt.Sprintf("%.1f", 1/s.StepTime)
	}
	rank, view := fmt.Sprint(s.Rank), fmt.Sprint(s.Epoch)
	if s.Epoch == 0 {
		rank, view = "-", "-"
	}
	return []string{
		rank, s.ID, s.Host, a.Peer.Addr, view, fmt.Sprint(s.Steps), rate, share,
		spent(elastic.Computing), spent(elastic.Reducing), spent(elastic.Waiting, elastic.Reserve),
		fmt.Sprintf("%s %s", s.Phase, seconds(s.InPhase)), fmt.Sprintf("%.0f MB", float64(cmp.Or(s.PSS, s.Memory))/1e6),
	}
}

func seconds(s float64) string {
	d := time.Duration(s * float64(time.Second))
	if d < time.Second {
		return d.Round(time.Millisecond).String()
	}
	return d.Round(100 * time.Millisecond).String()
}

// blocking names the peers for which the group waits.
func blocking(answers []runs.Answer) string {
	return console.Few(event.Blocking(answers, func(a runs.Answer) (string, string, float64) {
		if a.Err != nil {
			return a.Peer.ID, "", 0
		}
		return a.Peer.ID, string(a.Phase), a.InPhase
	}))
}

// routes returns remarks on the links that use WebRTC or a relay, with the reason, and on compression.
func routes(answers []runs.Answer) (all []string) {
	for _, a := range answers {
		for _, r := range a.Routes {
			if r.From {
				continue // the other end reports the same link
			}
			switch r.By {
			case "rtc":
				all = append(all, fmt.Sprintf("from %s to %s by WebRTC: %s", a.Peer.ID, r.Peer, r.Why))
			case "member":
				all = append(all, fmt.Sprintf("from %s to %s through %s: %s", a.Peer.ID, r.Peer, r.Via, r.Why))
			}
		}
	}
	if slices.ContainsFunc(answers, func(a runs.Answer) bool { return a.Link != nil && a.Link.Packed }) {
		all = append(all, "between sites gradients are compressed, without loss")
	}
	return all
}

// lanes returns a remark on the links that have several TCP connections, if there are any.
func lanes(answers []runs.Answer) []string {
	var links []string
	for _, a := range answers {
		for _, peer := range slices.Sorted(maps.Keys(a.Lanes)) {
			links = append(links, fmt.Sprintf("%d from %s to %s", a.Lanes[peer], a.Peer.ID, peer))
		}
	}
	if links == nil {
		return nil
	}
	return []string{"lanes (TCP connections): " + console.Few(links)}
}
