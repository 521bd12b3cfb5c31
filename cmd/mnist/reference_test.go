package main

import (
	"io"
	"testing"

	pages "github.com/ringrun/ringrun/cmd/internal/reference"
)

func TestReference(t *testing.T) {
	page := usage.Page(new(settings).flags(io.Discard))
	pages.CheckWidth(t, page)
	pages.CheckNames(t, page)
}
