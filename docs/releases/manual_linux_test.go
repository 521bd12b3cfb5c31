package releases

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// promised is the release whose manual says which programs keep working. Its programs come from git, so that no change
// to today's examples can hide a break.
const promised = "8131332e"

// A manualProgram is a program of that manual, and a figure by which its output shows that it has learned.
type manualProgram struct {
	source    string // a folder or script of docs/examples, or a page with a whole program
	args      string
	tier      ringtest.Tier // the default is the merge tier
	figure    string        // a pattern; its last match counts
	low, high float64
}

// The bounds are wide where a program does not seed its weights.
var manualPrograms = []manualProgram{
	{source: "docs/examples/lines", figure: `epoch 3: .* test loss (\S+)`, low: 0.029, high: 0.030},
	{source: "docs/examples/spago", figure: `accuracy ([\d.]+)`, low: 0.9, high: 1},
	{source: "docs/examples/gomlx", figure: `accuracy ([\d.]+)`, low: 0.9, high: 1, tier: ringtest.Full},
	{source: "docs/examples/recommender", args: "-epochs 6 likes.csv", figure: `NDCG@10 ([\d.]+)`, low: 0.15, high: 1},
	{source: "docs/go/shards.md", figure: `y = (\S+) x`, low: 2, high: 2},

	{source: "README.md", figure: `epoch 199: loss (\S+)`, low: 0, high: 0.01, tier: ringtest.Full},
	{source: "docs/pytorch/tutorial.md", args: "10", figure: `epoch 10: loss (\S+)`, low: 0.28, high: 0.33},
	{source: "docs/pytorch/torchrun.md", figure: `step 19900: loss (\S+)`, low: 0, high: 0.02, tier: ringtest.Full},
	{source: "docs/examples/pytorch/mlp.py", figure: `accuracy (\S+)`, low: 0.6, high: 1},
	{source: "docs/examples/pytorch/conv.py", args: "--epochs 2", figure: `accuracy ([\d.]+)`, low: 0.6, high: 1},
	{source: "docs/examples/pytorch/text.py", figure: `batch \d+: loss (\S+)`, low: 0, high: 3},
}

func TestManualPrograms(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, p := range manualPrograms {
		t.Run(p.source, func(t *testing.T) {
			ringtest.NeedTier(t, max(p.tier, ringtest.Merge))
			t.Parallel()

			u := newUser(t)
			u.write("likes.csv", likes())
			out := u.run(append([]string{u.ringrun(), "-n 2 -silence 1m"}, append(u.commandOf(p.source), p.args)...)...)

			text := u.last(out, p.figure)
			if figure, err := strconv.ParseFloat(text, 64); err != nil || figure < p.low || figure > p.high {
				t.Errorf("%s is %s, want %v to %v", p.figure, text, p.low, p.high)
			}
		})
	}
}

// TestProgramWithJoin checks that the only program of that manual which no longer works names the way to convert it.
func TestProgramWithJoin(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	u := newUser(t)
	out := u.refused(append([]string{u.ringrun(), "-n 1"}, append(u.commandOf("docs/examples/pytorch/sites.py"), "--site north")...)...)
	u.expect(out, "ringrun.join has been removed")
	u.expect(out, "docs/upgrading.md#converting-a-script-from-join")
}

// likes returns a table in which each user chooses among the items of one of 50 groups.
func likes() string {
	const users, groups, itemsOfGroup = 3000, 50, 30
	var table strings.Builder
	table.WriteString("user,item\n")
	for choice := range 12 {
		for user := range users {
			item := (user/groups + 7*choice) % itemsOfGroup
			fmt.Fprintf(&table, "u%d,film %d\n", user, user%groups+groups*item)
		}
	}
	return table.String()
}

// wholeProgram matches the block of a page that is a program, and not a part of one.
var wholeProgram = regexp.MustCompile("(?s)```(?:go\n(package main\n.*?)|python\n(import .*?))```")

// commandOf returns the command that starts a program of the manual.
func (u user) commandOf(source string) []string {
	u.Helper()
	manual, err := unpackManual()
	if err != nil {
		u.Fatal(err)
	}
	path := filepath.Join(manual, source)

	if filepath.Ext(source) == ".md" {
		block := wholeProgram.FindStringSubmatch(readFile(u.T, path))
		name := "train.py"
		if block[1] != "" {
			name = "main.go"
		}
		u.write(name, block[1]+block[2])
		path = u.path(name)
	}
	if filepath.Ext(path) == ".py" {
		return []string{pythonWith(u.T, "torch"), path}
	}

	dir, exe := filepath.Join(manual, "docs/examples"), u.path("train")
	if source == "docs/examples/gomlx" {
		dir, path = u.withReleasedGoMLX(dir), "./gomlx"
	}
	if err := goBuild(dir, path, exe); err != nil {
		u.Fatal(err)
	}
	return []string{exe}
}

// withReleasedGoMLX returns a copy of the examples that requires the GoMLX of that manual. Later ones have other packages.
func (u user) withReleasedGoMLX(examples string) string {
	u.Helper()
	dir := u.path("examples")
	err := cmp.Or(
		runIn(examples, "cp", "-r", ".", dir),
		runIn(dir, "go", "get", "github.com/gomlx/gomlx@v0.27.2", "./gomlx"),
	)
	if err != nil {
		u.Fatal(err)
	}
	return dir
}

// unpackManual returns a folder with the promised manual, whose examples use the checkout.
var unpackManual = sync.OnceValues(func() (string, error) {
	source, err := checkout()
	if err != nil {
		return "", err
	}
	archive, manual := filepath.Join(buildDir, "manual.tar"), filepath.Join(buildDir, "manual")
	examples := filepath.Join(manual, "docs/examples")
	today := filepath.Join(source, "docs/examples")

	// The scripts have a link to the Python package beside them, and the launcher brings today's along.
	return manual, cmp.Or(
		os.Mkdir(manual, 0o700),
		runIn("../..", "git", "archive", "-o", archive, promised, "README.md", "docs", ":!docs/examples/pytorch/ringrun"),
		runIn(manual, "tar", "-xf", archive),
		runIn(examples, "cp", today+"/go.mod", today+"/go.sum", "."),
		runIn(examples, "go", "mod", "edit", "-replace", module+"="+source),
	)
})
