package check

import (
	"context"
	"fmt"
	"math"
	"os"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// RunWithKill is the trial with a kill on its own, for a program of ringrun's that judges its result itself. It runs a command
// on some peers in a scratch copy of folder, replaces the first peer in a step, and returns the contents of the written files.
func RunWithKill(ctx context.Context, folder string, command []string, peers, step int) (map[string][]byte, error) {
	space, err := scratch.NewForOwnProgram(ctx, folder)
	if err != nil {
		return nil, err
	}
	c, err := newChecker(space, options{command: command, steps: math.MaxInt}, silentProgress())
	if err != nil {
		return nil, err
	}
	defer c.close()

	r := c.execute(ctx, plan{name: killName, peers: peers, kill: step})
	if r.err != nil {
		lastLine := proc.LastLine([]byte(strings.Join(r.output, "\n")))
		return nil, fmt.Errorf("after step %d: %w; the last output is %q", len(r.Steps), r.err, lastLine)
	}

	written, err := c.space.Written()
	if err != nil {
		return nil, err
	}
	contents := map[string][]byte{}
	for name, path := range written {
		if contents[name], err = os.ReadFile(path); err != nil {
			return nil, err
		}
	}
	return contents, nil
}
