package main

import (
	"io"
	"testing"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/internal/reference"
)

func TestReference(t *testing.T) {
	page := cmdline.Page((&program{stdout: io.Discard, stderr: io.Discard}).command())
	reference.CheckWidth(t, page)
	reference.CheckNames(t, page)
}

func TestCommandsHaveTheirOwnSummaries(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range (&program{stdout: io.Discard, stderr: io.Discard}).command().Commands {
		if !c.Hidden && (c.Usage == "" || seen[c.Usage]) {
			t.Errorf("ringbench %s has the summary %q, which is empty or belongs to another command too", c.Name, c.Usage)
		}
		seen[c.Usage] = true
	}
}
