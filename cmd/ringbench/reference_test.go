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
