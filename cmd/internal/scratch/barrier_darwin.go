package scratch

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
)

const sandboxExec = "/usr/bin/sandbox-exec"

var barriers = []barrier{"sandbox-exec"}

const remedy = "run the command outside of any other sandbox, or on Linux"

func (barrier) prepare(*syscall.SysProcAttr) {}

func (l layout) enter(path string, args []string) error {
	// As parameters the paths need no quoting.
	command := []string{sandboxExec}
	allowed := `(subpath "/dev")`
	for i, dir := range l.Open {
		command = append(command, "-D", fmt.Sprintf("OPEN%d=%s", i, dir))
		allowed += fmt.Sprintf(` (subpath (param "OPEN%d"))`, i)
	}
	profile := "(version 1) (allow default) (deny file-write*) (allow file-write* " + allowed + ")"
	command = append(command, "-p", profile)

	// The system's own programs do not pass the variables of the linker on.
	ofLinker := slices.DeleteFunc(os.Environ(), func(variable string) bool { return !strings.HasPrefix(variable, "DYLD_") })
	if len(ofLinker) > 0 {
		command = slices.Concat(command, []string{"/usr/bin/env"}, ofLinker)
	}

	command = slices.Concat(command, []string{path}, args[1:])
	return fmt.Errorf("start %s: %w", sandboxExec, syscall.Exec(sandboxExec, command, os.Environ()))
}

func (layout) needsCopy() bool { return true }

func (layout) writtenToOverlays() (map[string]string, error) { return map[string]string{}, nil }
