package scratch

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"sync"
)

// RequestEnv is the variable with which ringbench report asks the launcher to start each of its agents in a Space.
const RequestEnv = "RINGRUN_SCRATCH"

// layoutEnv describes its Space to a command without a folder.
const layoutEnv = "RINGRUN_SCRATCH_LAYOUT"

// MayWriteIn returns false if this process is in a Space without a folder, and cannot create a file in dir. access(2) does not
// know of all barriers.
func MayWriteIn(dir string) bool {
	return os.Getenv(layoutEnv) == "" || tryWrite(dir) == nil
}

// tryWrite creates a file in dir, and removes it.
func tryWrite(dir string) error {
	file, err := os.CreateTemp(dir, ".ringrun-")
	if err != nil {
		return err
	}
	file.Close()
	return os.Remove(file.Name())
}

// copies has the copy of each folder that Redirect has seen, or nil if it needs none.
var copies = struct {
	sync.Mutex
	byFolder map[string]*realCopy
}{byFolder: map[string]*realCopy{}}

// Redirect lets cmd write in cmd.Dir, if this process is in a Space without a folder. Otherwise it does nothing. Commands
// with the same directory see each other's files.
func Redirect(ctx context.Context, cmd *exec.Cmd) error {
	text := os.Getenv(layoutEnv)
	if text == "" {
		return nil
	}
	var l layout
	err := json.Unmarshal([]byte(text), &l)
	if err != nil {
		return fmt.Errorf("%s: %w", layoutEnv, err)
	}
	if l.Folder, err = realPath(cmd.Dir); err != nil {
		return err
	}

	copies.Lock()
	defer copies.Unlock()
	c, isKnown := copies.byFolder[l.Folder]
	if !isKnown && !contains(l.Root, l.Folder) && l.needsCopy() {
		mirror, err := os.MkdirTemp(l.copiesDir(), "")
		if err != nil {
			return err
		}
		if c, err = newCopy(ctx, l, mirror); err != nil {
			return err
		}
	}
	copies.byFolder[l.Folder] = c

	if c != nil {
		c.redirect(cmd)
	}
	return nil
}
