package remote

import (
	"debug/elf"
	"io"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// Where a C compiler is installed, go install and go build link against this host's C library. Such an executable starts
// only on a host with the same dynamic loader, and a glibc that has all symbol versions that it uses.

// A libc describes the C library of another host.
type libc struct {
	loaders []string // those of knownLoaders that it has
	glibc   []int    // the version; nil if it has another library, such as musl
}

// knownLoaders returns the shell patterns of the loaders that hosts are asked for.
var knownLoaders = sync.OnceValue(func() []string {
	patterns := []string{"/lib*/ld*.so*"}
	if self, err := os.Executable(); err == nil {
		if loader, _ := linkageOf(self); loader != "" && proc.ShellWord(loader) == loader {
			patterns = append(patterns, loader) // NixOS has it elsewhere
		}
	}
	return patterns
})

// askLibc returns the shell commands whose answers parseLibc reads.
func askLibc() string {
	return `
echo "` + Marker + `loaders" $(for f in ` + strings.Join(knownLoaders(), " ") + `; do [ -x "$f" ] && echo "$f"; done)
echo "` + Marker + `libc" $({ getconf GNU_LIBC_VERSION || ldd --version | head -n 1; } 2>/dev/null)`
}

func parseLibc(said map[string]string) libc {
	c := libc{loaders: strings.Fields(said["loaders"])}
	if words := strings.Fields(said["libc"]); len(words) > 0 {
		c.glibc = parseVersion(words[len(words)-1])
	}
	return c
}

// parseVersion reads a version such as 2.34; it returns nil for other text.
func parseVersion(text string) (numbers []int) {
	for part := range strings.SplitSeq(text, ".") {
		n, err := strconv.Atoi(part)
		if err != nil {
			return nil
		}
		numbers = append(numbers, n)
	}
	return numbers
}

// lacks says what an executable needs and the host does not have, as in "needs glibc 2.34". It returns "" if nothing is
// known to be missing.
func (r *Remote) lacks(exe string) string {
	if r.Host.Local {
		return ""
	}
	if platforms, _ := PlatformsOf(exe); !fits(platforms, r.platform) {
		return "" // Build reports that
	}
	return r.libc.lacks(linkageOf(exe))
}

func (c libc) lacks(loader, glibc string) string {
	wasAsked := slices.ContainsFunc(knownLoaders(), func(pattern string) bool {
		matches, _ := path.Match(pattern, loader)
		return matches
	})

	switch {
	case !wasAsked:
		return ""
	case !slices.Contains(c.loaders, loader):
		return "needs the loader " + loader
	case c.glibc != nil && slices.Compare(c.glibc, parseVersion(glibc)) < 0:
		return "needs glibc " + glibc + " or later"
	}
	return ""
}

// linkageOf returns the dynamic loader that an executable names, and the newest version of glibc whose symbols it uses.
// Both are empty for a static executable, and for any other file.
func linkageOf(exe string) (loader, glibc string) {
	file, err := elf.Open(exe)
	if err != nil {
		return "", ""
	}
	defer file.Close()

	for _, segment := range file.Progs {
		if segment.Type == elf.PT_INTERP {
			text, _ := io.ReadAll(segment.Open()) // a damaged file fails when it is started
			loader = strings.TrimRight(string(text), "\x00")
		}
	}

	symbols, _ := file.ImportedSymbols() // a static file has none
	for _, symbol := range symbols {
		version, isGlibc := strings.CutPrefix(symbol.Version, "GLIBC_")
		if isGlibc && slices.Compare(parseVersion(version), parseVersion(glibc)) > 0 {
			glibc = version
		}
	}
	return loader, glibc
}
