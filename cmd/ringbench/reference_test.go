package main

import (
	"io"
	"testing"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/internal/reference"
	"github.com/ringrun/ringrun/elastic"
)

func TestReference(t *testing.T) {
	page := cmdline.Page((&program{stdout: io.Discard, stderr: io.Discard}).command())
	reference.CheckWidth(t, page)
	reference.Check(t, "reference.md", "ringbench", "\n"+exitStatus+"\n"+reference.Commands(page.Commands, new(elastic.Config).Settings()))
}
