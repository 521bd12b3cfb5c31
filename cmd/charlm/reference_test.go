package main

import (
	"io"
	"testing"

	"github.com/ringrun/ringrun/cmd/internal/reference"
)

func TestReference(t *testing.T) {
	page := usage.Page(new(settings).flags(io.Discard))
	reference.CheckWidth(t, page)
	reference.CheckNames(t, page)
}
