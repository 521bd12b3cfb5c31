package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/slow"
)

// TestSitesExample follows docs/run/federated.md from the tickets to the model, with both guests behind NATs. One of
// them loses its worker.
func TestSitesExample(t *testing.T) {
	python := newTorchStage(t).python
	script, err := filepath.Abs("../../docs/examples/pytorch/sites.py")
	if err != nil {
		t.Fatal(err)
	}

	i := newInternet(t)
	north, south, west := i.at("public", slow.Line{}), i.at("port", slow.Line{}), i.at("carrier", slow.Line{})
	start := func(p *place, site string, options ...string) *command {
		p.env = append(p.env, "PYTHONDONTWRITEBYTECODE=1", "OMP_NUM_THREADS=1")
		program := []string{python, script, "--site", site, "--epsilon", "3", "--epochs", "5", "--out", filepath.Join(p.dir, "sites.pt")}
		return p.ringrun(slices.Concat(options, program)...)
	}

	owner := start(north, "north", "-network", "eth0", "-port", "7946", "-min-n", "3")
	owner.until(1, `listening`)
	runs := []*command{
		owner,
		start(south, "south", "-join", north.ticket("-uses", "1")),
		start(west, "west", "-join", north.ticket("-uses", "1")),
	}

	runs[2].until(1, `epoch 0: `)
	for pid, line := range west.left() {
		if strings.HasPrefix(line, python) {
			kill(t, pid, syscall.SIGKILL)
		}
	}
	owner.until(1, `waits for set west`)

	right := 0
	for _, run := range runs {
		out := run.ends(0, `done: 3 peers, 100 steps.*; sets north \(2000 samples.*ε = [23]\.\d+ of 3`)
		score := regexp.MustCompile(`epoch 4: (\d+) of the (?:250|150|100) test records of this site`).FindStringSubmatch(out)
		if score == nil {
			t.Fatalf("a site has not evaluated the last epoch:\n%s", out)
		}
		count, _ := strconv.Atoi(score[1])
		right += count
	}
	if t.Logf("%d of the 500 test records are right", right); right < 250 {
		t.Error("the sites have not learned each other's digits")
	}

	var models [][]byte
	for _, p := range []*place{north, south, west} {
		model, err := os.ReadFile(filepath.Join(p.dir, "sites.pt"))
		if err != nil {
			t.Fatal(err)
		}
		models = append(models, model)
	}
	if len(slices.CompactFunc(models, bytes.Equal)) > 1 {
		t.Error("the sites have different models")
	}
}

// A guest does not inherit -secure off from the owner, and the workers of each launcher do.
//
// Promise: secure sum.
func TestEachSiteSaysOff(t *testing.T) {
	parallel(t)
	owner, guest := newStage(t), newStage(t)
	site := func(name string, options ...string) []string {
		return append(options, trainerProg(t), "-leave", "-data", "1000", "-set", name)
	}

	run := owner.ringrun(site("north", "-n", "2", "-secure", "off")...)
	run.until(1, `^ringrun: view 2: 2 peers`)
	ticket := owner.invite()
	shows := func(pattern string, options ...string) func() bool {
		return func() bool {
			return regexp.MustCompile(pattern).MatchString(owner.ringrun(append([]string{"status"}, options...)...).wait())
		}
	}
	eventually(t, "a step, after which a refusal ends only the newcomer", shows(`"steps":[1-9]`, "-json"))

	guest.ringrun(site("south", "-join", ticket)...).ends(1, `-secure off on the command line of each; that is missing for set south`)

	joined := guest.ringrun(site("south", "-join", ticket, "-secure", "off")...)
	eventually(t, "the guest's set", shows(`set south .* is on \S+@`))
	owner.ringrun("stop").ends(0)
	run.ends(0)
	joined.wait()
}
