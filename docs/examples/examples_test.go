// Package examples has programs of other frameworks that train on any number of peers.
package examples

import (
	"bytes"
	"flag"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

var all = flag.Bool("all", false, "also train with GoMLX, which takes half a minute to build")

func programs() []string {
	if *all {
		return []string{"spago", "gomlx"}
	}
	return []string{"spago"}
}

// epochs take seconds of processor time; to kill one of four peers that have begun takes milliseconds.
const epochs = "5"

// build returns the path of a program that it builds, from the folder that its module is in.
func build(t *testing.T, folder, program string) string {
	t.Helper()
	exe := filepath.Join(t.TempDir(), filepath.Base(program))
	cmd := exec.Command("go", "build", "-ldflags=-s -w", "-o", exe, program)
	cmd.Dir, cmd.Env = folder, append(os.Environ(), "CGO_ENABLED=0")
	if folder != "." {
		cmd.Env = append(cmd.Env, "GOFLAGS=") // which may name another go.mod for the examples
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
	return exe
}

// A screen is what a launcher has printed so far.
type screen struct {
	lines chan string
	rest  []byte
}

func (s *screen) Write(b []byte) (int, error) {
	s.rest = append(s.rest, b...)
	for {
		line, rest, whole := bytes.Cut(s.rest, []byte("\n"))
		if !whole {
			return len(b), nil
		}
		s.lines <- string(line)
		s.rest = rest
	}
}

// workers returns the processes that run a program.
func workers(t *testing.T, exe string) (pids []int) {
	t.Helper()
	if real, err := filepath.EvalSymlinks(exe); err == nil {
		exe = real
	}
	all, err := filepath.Glob("/proc/[0-9]*/exe")
	if err != nil {
		t.Fatal(err)
	}
	for _, link := range all {
		if to, err := os.Readlink(link); err == nil && to == exe {
			pid, _ := strconv.Atoi(strings.Split(link, "/")[2])
			pids = append(pids, pid)
		}
	}
	return pids
}

var (
	four = regexp.MustCompile(`view \d+: 4 peers`)
	end  = regexp.MustCompile(`^\[\d\] accuracy (\S+), weights (\w+)`)
)

// Four peers train; one is killed, and another comes in its place. All that are there at the end have
// learned to read, and have the same bits.
func TestFourPeers(t *testing.T) {
	if _, err := os.Stat("/proc/self/exe"); err != nil {
		t.Skip("the processes to kill are found in /proc")
	}
	t.Parallel()
	ringrun := build(t, "../..", "./cmd/ringrun")
	for _, program := range programs() {
		t.Run(program, func(t *testing.T) {
			exe := build(t, ".", "./"+program)
			out := &screen{lines: make(chan string, 1000)}
			job := exec.Command(ringrun, "-n", "4", "-min-n", "4", exe, "-epochs", epochs) // three wait for the fourth
			job.Stdout, job.Stderr = out, out
			if err := job.Start(); err != nil {
				t.Fatal(err)
			}
			ended := make(chan error, 1)
			go func() { ended <- job.Wait(); close(out.lines) }()
			watch(t, job, exe, out.lines)
			if err := <-ended; err != nil {
				t.Error(err)
			}
		})
	}
}

// watch kills a peer when all are there, and looks at what those that are left say last.
func watch(t *testing.T, job *exec.Cmd, exe string, lines <-chan string) {
	complete, last := 0, make(map[string]string) // by peer
	late := time.AfterFunc(3*time.Minute, func() { _ = job.Process.Signal(os.Interrupt) })
	defer late.Stop()
	var text strings.Builder
	for line := range lines {
		fmt.Fprintln(&text, line)
		if four.MatchString(line) {
			clear(last) // GoMLX's program says something before the training, too
			if complete++; complete == 1 {
				if err := syscall.Kill(workers(t, exe)[0], syscall.SIGKILL); err != nil {
					t.Error(err)
				}
			}
		}
		if m := end.FindStringSubmatch(line); m != nil {
			last[line[:3]] = m[0][4:]
		}
	}
	ends := make(map[string]bool)
	for _, said := range last {
		ends[said] = true
		accuracy, err := strconv.ParseFloat(strings.Fields(strings.ReplaceAll(said, ",", ""))[1], 64)
		if err != nil || accuracy < 0.9 {
			t.Errorf("a peer ends with %q, want an accuracy of 0.9 at least", said)
		}
	}
	if complete < 2 || len(last) != 4 || len(ends) != 1 {
		t.Errorf("%d times there were four peers, want 2; they end with %v, want the same of 4\n%s", complete, last, &text)
	}
}

// The diffs in the README tell by which lines, ten at most, each program differs from that for one
// process. With and without them it has no type errors.
func TestReadme(t *testing.T) {
	t.Parallel()
	readme, c := read(t, "README.md"), newChecker(t)
	for _, program := range []string{"spago", "gomlx"} {
		_, diff, _ := strings.Cut(readme, "```diff\n+++ "+program+"/main.go\n")
		diff, _, found := strings.Cut(diff, "```")
		if !found {
			t.Errorf("the README has no diff of %s", program)
			continue
		}
		text := read(t, program+"/main.go")
		alone, lines := revert(t, text, diff)
		if lines < 1 || lines > 10 {
			t.Errorf("%s: %d new lines, want 1 to 10", program, lines)
		}
		if err := c.check(text); err != nil {
			t.Errorf("%s: %v", program, err)
		}
		if err := c.check(alone); err != nil {
			t.Errorf("%s without the lines of its diff: %v", program, err)
		}
	}
}

// A checker finds the type errors of a program. Packages that spago imports are compiled anyway, and
// it takes their export data; of the others it reads the declarations, which is much faster than
// to compile them.
type checker struct {
	files    *token.FileSet
	compiled types.Importer
	exports  map[string]string   // files with export data, by import path
	sources  map[string][]string // Go files, likewise
	done     map[string]*types.Package
}

func newChecker(t *testing.T) *checker {
	t.Helper()
	list := func(each func(path string, files []string), args ...string) {
		cmd := exec.Command("go", append([]string{"list", "-deps"}, args...)...)
		cmd.Env, cmd.Stderr = append(os.Environ(), "CGO_ENABLED=0"), os.Stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %v", cmd, err)
		}
		for line := range strings.Lines(string(out)) {
			fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
			each(fields[0], fields[1:])
		}
	}
	c := &checker{files: token.NewFileSet(), exports: map[string]string{}, sources: map[string][]string{}, done: map[string]*types.Package{}}
	list(func(path string, files []string) { c.exports[path] = files[0] }, "-export", "-f", "{{.ImportPath}}\t{{.Export}}", "./spago")
	list(func(path string, files []string) { c.sources[path] = files }, "-f", "{{.ImportPath}}{{range .GoFiles}}\t{{$.Dir}}/{{.}}{{end}}", "./gomlx")
	c.compiled = importer.ForCompiler(c.files, "gc", func(path string) (io.ReadCloser, error) { return os.Open(c.exports[path]) })
	return c
}

func (c *checker) check(program string) error {
	f, err := parser.ParseFile(c.files, "main.go", program, 0)
	if err == nil {
		_, err = (&types.Config{Importer: c}).Check("main", c.files, []*ast.File{f}, nil)
	}
	return err
}

// Import is for package types.
func (c *checker) Import(path string) (_ *types.Package, err error) {
	if _, ok := c.exports[path]; ok {
		return c.compiled.Import(path)
	}
	if c.done[path] != nil {
		return c.done[path], nil
	}
	if c.sources[path] == nil {
		return nil, fmt.Errorf("neither program needs %s", path)
	}
	files := make([]*ast.File, len(c.sources[path]))
	for i, name := range c.sources[path] {
		if files[i], err = parser.ParseFile(c.files, name, nil, parser.SkipObjectResolution); err != nil {
			return nil, err
		}
	}
	c.done[path], err = (&types.Config{Importer: c, IgnoreFuncBodies: true}).Check(path, c.files, files, nil)
	return c.done[path], err
}

func read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// revert returns what a text was before a diff, and how many lines that has added.
func revert(t *testing.T, text, diff string) (was string, lines int) {
	t.Helper()
	for _, hunk := range strings.Split(diff, "@@\n")[1:] {
		var old, now strings.Builder
		for line := range strings.Lines(hunk) {
			if line[0] != '+' {
				old.WriteString(line[1:])
			}
			if line[0] != '-' {
				now.WriteString(line[1:])
			}
			if line[0] == '+' {
				lines++
			}
		}
		if n := strings.Count(text, now.String()); n != 1 {
			t.Errorf("these lines are in the program %d times:\n%s", n, &now)
		}
		text = strings.Replace(text, now.String(), old.String(), 1)
	}
	return text, lines
}
