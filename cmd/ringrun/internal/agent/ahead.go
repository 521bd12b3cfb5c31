package agent

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// A script needs seconds to import torch, so all workers of a script start at once, before the founder listens. The
// variables that depend on the founder's address follow in a file, for which the script's peer waits.

// startAhead returns the variable that names that file.
func (a *agent) startAhead(s Start) string {
	if a.pending == nil {
		a.pending = map[int]string{}
	}
	a.pending[s.Worker] = filepath.Join(messageFolder(s.Run), "start-"+runs.RandomHex(8))
	return python.PendingEnv + "=" + a.pending[s.Worker]
}

// direct writes the file of a worker that was started ahead. It is empty if there is no run to join.
func (a *agent) direct(s Start) error {
	file, started := a.pending[s.Worker]
	if !started {
		return nil // its start was refused
	}

	var env []string
	if len(s.JoinAddrs) > 0 {
		env = append(a.networkEnv(s), "RINGRUN_JOIN="+strings.Join(s.JoinAddrs, ","))
	}
	err := ownfiles.Do(func() error { return runs.WriteFile(file, []byte(strings.Join(env, "\x00"))) })
	if err != nil && !errors.Is(err, ownfiles.ErrHangs) { // the worker waits for a late file
		return fmt.Errorf("write the file with the address of worker 0: %w", err)
	}
	return nil
}

func (a *agent) removePending() {
	for _, file := range a.pending {
		ownfiles.Remove(file)
	}
}
