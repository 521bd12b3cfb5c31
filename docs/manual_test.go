package docs

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// surroundings declares what the Go examples of the manual take for granted.
const surroundings = `
var (
	ctx      context.Context
	group    *elastic.Group
	oneEpoch elastic.Samples
	t        *loop.Trainer
	b        *bridge.Bridge
	ring     *bridge.Ring
	g        *gorgonia.ExprGraph
	vm       gorgonia.VM
	x        *gorgonia.Node
	params   gorgonia.Nodes
	w        []float32
	found    weights.Found
	err      error

	build    func() (g *gorgonia.ExprGraph, x, y *gorgonia.Node, params gorgonia.Nodes, loss *gorgonia.Value)
	load     func(x, y *gorgonia.Node, samples []int)
	save     func(gorgonia.Nodes) error
	evaluate func() float64
	correct  func(samples []int) float64
	write    func() error
	check    func(error)
	adam     gorgonia.Solver
)

const batches, rate, warmUp, maxNorm = 100, 0.001, 10, 1
`

// imports are the packages that the manual uses without saying so, by their names.
var imports = map[string]string{
	"context": "context", "fmt": "fmt", "log": "log", "math": "math",
	"gorgonia": "gorgonia.org/gorgonia", "tensor": "gorgonia.org/tensor",
	"elastic": module + "elastic", "data": module + "elastic/data", "local": module + "elastic/local", "loop": module + "elastic/loop",
	"safetensors": module + "elastic/safetensors", "weights": module + "elastic/safetensors/weights",
	"bridge": module + "gorgonia_bridge", "blas": module + "gorgonia_bridge/blas", "solver": module + "gorgonia_bridge/solver",
	"ringtest": module + "ring/ringtest",
}

// TestExamplesCompile type-checks every block of Go in the manual. A line "…" stands for the reader's own code.
func TestExamplesCompile(t *testing.T) {
	code, checked := loadModule(t, ".."), 0
	for _, page := range manual(t) {
		for _, block := range goBlocks(readPage(t, page)) {
			checked++
			set := token.NewFileSet()
			file, err := parser.ParseFile(set, page, program(strings.ReplaceAll(block, "…", "")), 0)
			if err != nil {
				t.Errorf("%v in\n%s", err, block)
				continue
			}
			config := types.Config{Importer: code.compiled, Error: func(err error) {
				if !strings.Contains(err.Error(), "and not used") {
					t.Errorf("%v in\n%s", err, block)
				}
			}}
			_, _ = config.Check("main", set, []*ast.File{file}, nil) // Error has got them all
		}
	}
	if checked < 5 {
		t.Errorf("only %d examples were found", checked)
	}
}

// program completes an example, which is a file, imports and declarations, or statements.
func program(block string) string {
	if strings.HasPrefix(block, "package ") {
		return block
	}
	head := "package main\n"
	for name, path := range imports {
		if !strings.Contains(block, `"`+path+`"`) {
			head += "import " + name + ` "` + path + "\"\n"
		}
	}
	if !strings.HasPrefix(block, "import ") {
		block = "func _() error { for {\n" + block + "}; return nil }\n"
	}
	return head + block + surroundings
}

func goBlocks(page string) (blocks []string) {
	for _, rest := range strings.Split(page, "```go\n")[1:] {
		block, _, _ := strings.Cut(rest, "```")
		blocks = append(blocks, block)
	}
	return blocks
}

// TestLoops holds the loops over Shards to the examples that run, line by line: a
// line of the manual stands in the example, after those before it.
func TestLoops(t *testing.T) {
	examples := []string{"../elastic/loop/example_test.go", "../gorgonia_bridge/example_loop_test.go", "../cmd/ringrun/testdata/epochs/main.go"}
	blocks := goBlocks(readPage(t, "go/shards.md"))
	blocks = slices.DeleteFunc(blocks, func(block string) bool { return !strings.Contains(block, ".Shards(") })
	if len(blocks) != len(examples) {
		t.Fatalf("the page has %d loops, want %d", len(blocks), len(examples))
	}
	for i, example := range examples {
		expectLines(t, example, blocks[i], 10)
	}
}

// TestEvaluation holds the graph for evaluating to the test that runs it, with batch norm and dropout.
func TestEvaluation(t *testing.T) {
	_, section, _ := strings.Cut(readPage(t, "go/evaluating.md"), "## A graph for evaluating")
	expectLines(t, "../gorgonia_bridge/evaluating_test.go", goBlocks(section)[0], 7)
}

// TestRecipes holds the recipes for a wrapped loop to the example that TestCheck of docs/examples takes through a kill, a
// newcomer and a resume.
func TestRecipes(t *testing.T) {
	for _, recipe := range []struct{ page, heading string }{
		{"go/loops.md", "## Clipping gradients"},
		{"go/loops.md", "## Accumulating gradients"},
		{"go/loops.md", "## Scheduling the learning rate"},
		{"go/evaluating.md", "# Evaluating, stopping early and saving"},
	} {
		_, section, found := strings.Cut(readPage(t, recipe.page), recipe.heading)
		if !found {
			t.Fatalf("%s has no heading %q", recipe.page, recipe.heading)
		}
		expectLines(t, "examples/recipes/main.go", goBlocks(section)[0], 6)
	}
}

// expectLines checks that a file has the lines of a block, at least so many, in their order.
func expectLines(t *testing.T, example, block string, least int) {
	t.Helper()
	rest, lines := readPage(t, example), 0
	for line := range strings.Lines(block) {
		line, _, _ = strings.Cut(line, "//")
		if line = strings.TrimSpace(line); line == "" || line == "…" || line == "package main" || strings.HasPrefix(line, "func main") || line == "log.Fatal(err)" {
			continue
		}
		_, after, found := strings.Cut(rest, line)
		if !found {
			t.Fatalf("%s does not have %q after the lines before it", example, line)
		}
		rest, lines = after, lines+1
	}
	if lines < least {
		t.Errorf("only %d lines of %s were compared", lines, example)
	}
}

// manual returns the names of all pages.
func manual(t *testing.T) []string {
	t.Helper()
	return append(filesUnder(t, ".", ".md"), "../README.md")
}

// filesUnder returns the files in a folder and its subfolders that have one of the extensions. It skips hidden
// folders, and fails the test if there is no such file.
func filesUnder(t *testing.T, root string, extensions ...string) []string {
	t.Helper()
	var files []string
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != root && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case entry.Type().IsRegular() && slices.Contains(extensions, filepath.Ext(path)):
			files = append(files, path)
		}
		return nil
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("%s has no files that end in %q: %v", root, extensions, err)
	}
	return files
}

func readPage(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
