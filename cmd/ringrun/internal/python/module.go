package python

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/ringrun/ringrun/elastic/pytorch"
	"github.com/urfave/cli/v3"
)

// source returns an embedded file.
func source(name string) []byte {
	text, err := pytorch.Sources.ReadFile(name)
	if err != nil {
		panic(err)
	}
	return text
}

// Version returns the version number of ringrun. It is kept in the Python package, which must know it without being built.
func Version() string {
	_, rest, _ := strings.Cut(string(source("ringrun/version.py")), `__version__ = "`)
	number, _, _ := strings.Cut(rest, `"`)
	return number
}

// Build identifies this ringrun by its version and its Python package, which are the same on all platforms.
func Build() string { return Version() + "+" + packageHash() }

var packageHash = sync.OnceValue(func() string {
	sum := sha256.New()
	for _, name := range installedFiles() {
		sum.Write(source(name))
	}
	return fmt.Sprintf("%.6x", sum.Sum(nil))
})

// installedFiles returns the paths of the files that a worker gets.
func installedFiles() []string {
	return append(packageFiles(), "startup/ringrun_redirect.py", "startup/sitecustomize.py")
}

// packageFiles returns the paths of all files of the package.
func packageFiles() (names []string) {
	for _, pattern := range []string{"ringrun/*.py", "ringrun/*/*.py", "ringrun/*/*/*.py"} {
		found, _ := fs.Glob(pytorch.Sources, pattern) // the patterns are valid
		names = append(names, found...)
	}
	return names
}

// modules returns the paths of the files that a script needs which imports ringrun. The other integrations serve only
// scripts under the launcher.
func modules() []string {
	return slices.DeleteFunc(packageFiles(), func(name string) bool {
		return strings.HasPrefix(path.Dir(name), "ringrun/integrations/") && path.Dir(name) != "ringrun/integrations/trainers"
	})
}

// Env writes the package into the cache folder, and returns the variables with which a script finds it, and
// this program. pythonPath is the PYTHONPATH that the script would have otherwise.
func Env(pythonPath string) ([]string, error) {
	self, err := pinned.Executable()
	if err != nil {
		return nil, err
	}
	dir, err := install()
	if err != nil {
		return nil, err
	}

	search := dir
	if pythonPath != "" {
		search += string(filepath.ListSeparator) + pythonPath
	}
	return []string{"PYTHONPATH=" + search, "RINGRUN_MODULE=" + filepath.Join(dir, "ringrun_redirect.py"), "RINGRUN_EXE=" + self}, nil
}

// install writes the files that are missing or damaged into a folder that is named after their contents.
func install() (dir string, err error) {
	cache, err := xdg.Cache()
	if err != nil {
		return "", err
	}

	dir = filepath.Join(cache, "ringrun", "python", packageHash())
	for _, name := range installedFiles() {
		file := filepath.Join(dir, strings.TrimPrefix(name, "startup/"))
		if has, _ := os.ReadFile(file); bytes.Equal(has, source(name)) {
			continue
		}
		if err := xdg.Make(filepath.Dir(file)); err != nil {
			return "", err
		}
		if err := runs.WriteFile(file, source(name)); err != nil {
			return "", err
		}
	}
	return dir, nil
}

// bundle returns the package as one file. Each module is a raw string in triple single quotes, which no module contains.
func bundle() []byte {
	const marker = "# The modules are inserted here.\n"

	var all bytes.Buffer
	for _, name := range modules() {
		fmt.Fprintf(&all, "SOURCES[%q] = r'''%s'''\n\n", strings.TrimSuffix(strings.TrimPrefix(name, "ringrun/"), ".py"), source(name))
	}
	return bytes.Replace(source("startup/bundle.py"), []byte(marker), all.Bytes(), 1)
}

// ModuleCommand returns the command that prints the package as one file.
func ModuleCommand() *cli.Command {
	return &cli.Command{
		Name:  "module",
		Usage: "print the Python module: ringrun module > ringrun.py",
		Description: "Scripts that ringrun starts find the module automatically. With a copy in its\n" +
			"directory, a script also runs alone, as python3 train.py, and under other launchers.",
		Action: func(_ context.Context, c *cli.Command) error {
			if c.Args().Present() {
				return console.Usagef("ringrun module takes no arguments: ringrun module > ringrun.py")
			}
			_, err := os.Stdout.Write(bundle())
			return err
		},
	}
}
