package agent

import (
	"errors"
	"path/filepath"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A joinFile lists, in the run's folder, the addresses at which the workers of this host can join, one a
// line. A program may load for minutes before it joins, and the peers that were there at its start may be
// gone by then; membership reads the file at each attempt.
type joinFile struct {
	name string // "": there is none
	text string // the current contents
}

// write replaces the addresses. If that fails, a worker has only those that it was started with.
func (f *joinFile) write(run string, addrs []string) {
	text := strings.Join(addrs, "\n") + "\n"
	if text == f.text {
		return
	}
	name := f.name
	if name == "" {
		name = filepath.Join(messageFolder(run), "join-"+runs.RandomHex(8))
	}
	err := ownfiles.Do(func() error { return runs.WriteFile(name, []byte(text)) })
	if err == nil || errors.Is(err, ownfiles.ErrHangs) {
		f.name, f.text = name, text
	}
}

func (f *joinFile) remove() {
	if f.name != "" {
		ownfiles.Remove(f.name)
	}
}
