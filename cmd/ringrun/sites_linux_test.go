package main

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/ringrun/ringrun/ring/slow"
)

// TestSitesExample follows docs/run/federated.md from the tickets to the model, with both guests behind NATs.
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
		program := []string{python, script, "--site", site, "--epsilon", "3", "--epochs", "2", "--out", filepath.Join(p.dir, "sites.pt")}
		return p.ringrun(slices.Concat(options, program)...)
	}

	owner := start(north, "north", "-network", "eth0", "-port", "7946", "-min-n", "3")
	owner.until(1, `listening`)
	runs := []*command{
		owner,
		start(south, "south", "-join", north.ticket("-uses", "1")),
		start(west, "west", "-join", north.ticket("-uses", "1")),
	}
	for _, run := range runs {
		run.ends(0, `of the (250|150|100) test records of this site`, `done: 3 peers, 40 steps.*; sets north \(2000 samples.*ε = [23]\.\d+ of 3`)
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
