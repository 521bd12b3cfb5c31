package remote

import (
	"bytes"
	"context"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/sources"
)

// A host that comes late gets the files that the first hosts got. Those are pinned when they are first used. What has yet
// to be packed or built for such a host needs unchanged sources.

// pin returns the contents that a path had at the first call.
func (in *Installer) pin(path string) (*pinned.File, error) {
	if self, err := pinned.Self(); err == nil && path == self.Original() {
		return self, nil
	}

	known, isKnown := in.pins.Load(path)
	if !isKnown {
		file, err := pinned.Open(path)
		if err != nil {
			return nil, err
		}
		known, _ = in.pins.LoadOrStore(path, file)
	}
	return known.(*pinned.File), nil
}

// pinnedPath returns a path that has those contents now.
func (in *Installer) pinnedPath(path string) (string, error) {
	file, err := in.pin(path)
	if err != nil {
		return "", err
	}
	return file.Path()
}

// pinnedPaths is pinnedPath for the results of Build. A script stays at its own path, where the agent compares it.
func (in *Installer) pinnedPaths(paths []string) (present []string, err error) {
	for _, path := range paths {
		file, err := in.pin(path)
		if err == nil && !file.IsScript() {
			path, err = file.Path()
		}
		if err != nil {
			return nil, err
		}
		present = append(present, path)
	}
	return present, nil
}

// pinnedFile is NewFile for those contents.
func (in *Installer) pinnedFile(path string) (File, error) {
	locate := func() (string, error) { return in.pinnedPath(path) }
	present, err := locate()
	if err != nil {
		return File{}, err
	}
	file, err := NewFile(present)
	file.locate = locate
	return file, err
}

// ProgramSum returns the value of Delivery.ProgramSum for a host on which the program is installed.
func (in *Installer) ProgramSum(ctx context.Context, r *Remote) string {
	paths, err := in.Build(ctx, r)
	if err != nil || len(paths) < 2 {
		return ""
	}
	file, err := in.pin(paths[1])
	if err != nil {
		return ""
	}
	return file.Sum()
}

// checkPacked returns an error if workers have loaded another version of a file that is about to be packed.
func (in *Installer) checkPacked(root string, names []string) error {
	if in.Sources == nil {
		return nil
	}
	packed := slices.DeleteFunc(in.Sources.ForNewHost(), func(f sources.File) bool { return !slices.Contains(names, f.Name) })
	return sources.NewHost(root, time.Now(), packed).Check()
}

// ownGoFiles makes go list print the files of the packages that the user can edit.
const ownGoFiles = `{{if and (not .Standard) (or (not .Module) .Module.Main .Module.Replace)}}
{{with .Module}}{{.GoMod}}{{end}}
{{range .GoFiles}}{{$.Dir}}/{{println .}}{{end}}
{{range .CgoFiles}}{{$.Dir}}/{{println .}}{{end}}
{{range .EmbedFiles}}{{$.Dir}}/{{println .}}{{end}}
{{end}}`

// checkGoFiles records the files of the Go program at its first build, and compares them before each further one.
func (in *Installer) checkGoFiles(ctx context.Context, dir, pkg string) error {
	if in.goFiles != nil {
		for _, path := range slices.Sorted(maps.Keys(in.goFiles)) {
			if pinned.SumOf(path) != in.goFiles[path] {
				return pinned.Changed(path)
			}
		}
		return nil
	}

	var list bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", "list", "-deps", "-f", ownGoFiles, pkg)
	cmd.Dir = dir
	cmd.Stdout = &list
	_ = proc.RunGuarded(cmd, in.Guard) // the build reports the same errors

	in.goFiles = map[string]string{}
	for _, path := range strings.FieldsFunc(list.String(), func(r rune) bool { return r == '\n' }) {
		in.goFiles[path] = pinned.SumOf(path)
	}
	return nil
}
