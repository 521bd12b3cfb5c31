package control

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

func TestTop(t *testing.T) {
	at := time.Now()
	run := func(steps, sent uint64, phase elastic.Phase) []runs.Answer {
		var all []runs.Answer
		for i, id := range []string{"p0-ab", "p1-cd", "p2-ef"} {
			a := runs.Answer{Peer: elastic.StatusPeer{ID: id, Addr: "10.0.0.1:1"}}
			a.Status = elastic.Status{ID: id, Rank: i, Epoch: 2, Steps: steps, StepTime: 0.1, Phase: phase, InPhase: 2, Sent: sent}
			all = append(all, a)
		}
		return all
	}
	m := topModel{ask: &runs.Client{Addr: "10.0.0.1:1"}, at: at}
	next, _ := m.Update(update{answers: run(5, 1e6, elastic.Computing), at: at.Add(time.Second)})
	second := run(6, 4e6, elastic.Reducing)
	second[1].Phase = elastic.Computing
	next, _ = next.Update(update{answers: second, at: at.Add(2 * time.Second)})
	second[0].Slow = []elastic.Slow{{ID: "p1-cd", Factor: 1.6, Cause: "no cause known"}}
	second[2].Slow = second[0].Slow
	second[1].StatusPart = elastic.StatusPart{Shares: map[string]float64{"p0-ab": .85, "p1-cd": .15, "p2-ef": 0}, Gain: 1.62, Missed: 7}
	third := slices.Clone(second)
	text := next.(topModel).text()
	for _, want := range []string{`view 2 · 3 peers · 6 steps · 10.0 steps/s`, `◌ p0 → ● p1 → ◌ p2 → ◌ p0`, `3.0 MB`, `all peers wait for p1-cd`, `p1-cd computes 1.6 times as long as the others`,
		` 85% `, ` 15% `, ` reserve `, `with even shares the slowest peer would compute 1.6 times as long`, `7 steps completed without it`} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
	third[2] = runs.Answer{Peer: third[2].Peer, Err: errors.New("no answer")}
	next, _ = next.Update(update{answers: third, at: at.Add(3 * time.Second)})
	if text := next.(topModel).text(); !strings.Contains(text, "no answer") {
		t.Errorf("a peer that is gone is not shown:\n%s", text)
	}
	third[0] = runs.Answer{Peer: third[0].Peer, Err: errors.New("no answer")}
	next, _ = next.Update(update{answers: third, at: at.Add(4 * time.Second)})
	if text := next.(topModel).text(); !strings.Contains(text, "view 2 · 3 peers · 6 steps") {
		t.Errorf("the head is of a peer that is gone:\n%s", text)
	} else if _, row, _ := strings.Cut(text, "p2-ef"); strings.Contains(strings.Split(row, "\n")[0], "MB") {
		t.Errorf("a peer that is gone sends something:\n%s", text)
	}
}

// Peers answer at different moments, and the table has the shares of one step. What is wrong with
// one of them takes no room from the others.
func TestStatusTable(t *testing.T) {
	answer := func(id string, epoch, steps uint64, shares map[string]float64) runs.Answer {
		a := runs.Answer{Peer: elastic.StatusPeer{ID: id, Addr: "10.0.0.1:1"}, Status: elastic.Status{ID: id, Epoch: epoch, Steps: steps, Phase: elastic.Computing}}
		a.Share, a.Shares = shares[id], shares
		return a
	}
	early, late := map[string]float64{"p0": .84, "p1": .08, "p2": .08}, map[string]float64{"p0": .1, "p1": .5, "p2": .4}
	all := []runs.Answer{answer("p0", 2, 7, early), answer("p1", 2, 9, late), answer("p2", 2, 8, early)}
	all = append(all, runs.Answer{Peer: elastic.StatusPeer{ID: "p3", Addr: "10.0.0.2:1"}, Err: errors.New("peer at 10.0.0.2:1: somebody refuses: dial tcp 127.0.0.1:38455\nthrough 10.0.0.1:1: no member\thas a line to it")})
	var text strings.Builder
	if err := printStatus(&text, all, 0); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(text.String(), "\n")
	for i, want := range []string{"SHARE", " 10% ", " 50% ", " 40% ", " no answer"} {
		if !strings.Contains(lines[i], want) || len(lines[i]) > 140 {
			t.Errorf("no %q in line %d of\n%s", want, i, text.String())
		}
	}
	if want := "p3 does not answer: somebody refuses: dial tcp 127.0.0.1:38455; through 10.0.0.1:1: no member has a line to it"; !strings.Contains(text.String(), want+"\n") {
		t.Errorf("no %q in\n%s", want, text.String())
	}
}

// The manual shows the columns of ringrun status in their order, and explains each.
func TestColumnsAreInTheManual(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/run/watching.md")
	if err != nil {
		t.Fatal(err)
	}
	if heads := strings.Join(statusHeads, " "); !strings.Contains(strings.Join(strings.Fields(string(page)), " "), heads) {
		t.Errorf("docs/run/watching.md does not show %s", heads)
	}
	for _, head := range statusHeads {
		if !strings.Contains(string(page), "`"+head+"` |") && !strings.Contains(string(page), "| `"+head+"`") {
			t.Errorf("docs/run/watching.md does not explain the column %s", head)
		}
	}
}

// A peer that was bounded gets a remark, with the count of the peer that has seen most.
func TestStatusOfABoundedPeer(t *testing.T) {
	all := []runs.Answer{{Status: elastic.Status{Epoch: 1}}, {Status: elastic.Status{Epoch: 1}}}
	if got := remarks(all); len(got) > 0 {
		t.Errorf("remarks on a healthy run: %q", got)
	}
	all[0].Bounded, all[1].Bounded = map[string]uint64{"p7": 12}, map[string]uint64{"p7": 3}
	if got := remarks(all); len(got) != 1 || !strings.HasPrefix(got[0], "p7 ") || !strings.Contains(got[0], "bounded in 12 steps") {
		t.Errorf("the remarks are %q", got)
	}
	all[1].Outliers = map[string]uint64{"p2": 5}
	if got := remarks(all); len(got) != 2 || !strings.HasPrefix(got[1], "p2 ") || !strings.Contains(got[1], "unchanged in 5 steps") {
		t.Errorf("the remarks are %q", got)
	}
}

func TestLatestLoss(t *testing.T) {
	shares := map[string]float64{"p0": 1}
	for _, tt := range []struct {
		unit     string
		shares   map[string]float64
		observed map[string]elastic.Number
		want     string
	}{
		{"batches", shares, nil, lossHint},
		{"batches", shares, map[string]elastic.Number{"generator": 2, "critic": 0.5}, "critic 0.5, generator 2 at step 7"},
		{"samples", shares, map[string]elastic.Number{"loss": 0.25, "data wait %": 3}, "loss 0.25 at step 7"},
		{"samples", shares, nil, ""},
		{"batches", nil, nil, ""},
	} {
		silent := runs.Answer{Status: elastic.Status{Steps: 7}}
		silent.Unit = tt.unit
		silent.Shares = tt.shares
		reporting := silent
		reporting.Observed = tt.observed

		if got := strings.Join(latestLoss([]runs.Answer{silent, reporting}), "\n"); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

// On a narrow screen the table is divided and remarks are wrapped, and nothing is left out.
func TestStatusFitsTheScreen(t *testing.T) {
	var all []runs.Answer
	for _, id := range []string{"p0-c563", "p1-8c08@0123abcd"} {
		status := elastic.Status{ID: id, Host: "node-17.cluster.example.org", Epoch: 12, Steps: 123456, Phase: elastic.Computing, InPhase: 0.104}
		status.Gain = 1.5
		all = append(all, runs.Answer{Peer: elastic.StatusPeer{ID: id, Addr: "[2001:db8::17]:45763"}, Status: status})
	}

	var wide, narrow strings.Builder
	if err := errors.Join(printStatus(&wide, all, 0), printStatus(&narrow, all, 80)); err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(narrow.String()) {
		if len(line) > 80+len("\n") {
			t.Errorf("this line is too long: %s", line)
		}
	}
	for _, word := range strings.Fields(wide.String()) {
		if !strings.Contains(narrow.String(), word) {
			t.Errorf("%q is missing in\n%s", word, &narrow)
		}
	}
	if rows := strings.Count(wide.String(), "p0-c563"); rows != 1 {
		t.Errorf("without a width a peer has %d rows, want 1:\n%s", rows, &wide)
	}
}

// Some shells export COLUMNS, and the scripts that they start must still get one row for each peer.
func TestPipeHasNoWidth(t *testing.T) {
	t.Setenv("COLUMNS", "40")
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	defer writer.Close()

	if width := screenWidth(writer); width != 0 {
		t.Errorf("a pipe has the width %d, want 0", width)
	}
}
