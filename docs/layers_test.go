package docs

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/ringrun/ringrun/"

// A row of the table says what a package may import.
type row struct{ ours, others []string }

// TestLayers holds the imports to the table in layers.txt.
func TestLayers(t *testing.T) {
	table := readTable(t)
	seen := make(map[string]bool)
	for _, p := range list(t, "..", nil, "./...") {
		name := strings.TrimPrefix(p.ImportPath, module)
		if name == "docs" {
			continue
		}
		key, r, ok := find(table, name)
		if !ok {
			t.Errorf("package %s has no row in docs/layers.txt", name)
			continue
		}
		seen[key] = true
		if slices.Contains(r.ours, "anything") {
			continue
		}
		for _, imp := range p.Imports {
			if !allowed(imp, name, r) {
				t.Errorf("package %s imports %s, which its row in docs/layers.txt does not allow", name, imp)
			}
		}
	}
	for key := range table {
		if !seen[key] {
			t.Errorf("docs/layers.txt has a row for %s, which is no package", key)
		}
	}
}

// find returns the row for a package: its own, or the one of `folder/*`.
func find(table map[string]row, name string) (string, row, bool) {
	if r, ok := table[name]; ok {
		return name, r, true
	}
	if i := strings.Index(name, "/"); i > 0 {
		key := name[:i] + "/*"
		r, ok := table[key]
		return key, r, ok
	}
	return "", row{}, false
}

func allowed(imp, name string, r row) bool {
	if rest, ok := strings.CutPrefix(imp, module); ok {
		return slices.Contains(r.ours, rest) || strings.HasPrefix(rest, name+"/internal/")
	}
	first, _, _ := strings.Cut(imp, "/")
	if !strings.Contains(first, ".") {
		return true // standard library
	}
	return slices.ContainsFunc(r.others, func(o string) bool { return strings.Contains(imp, o) })
}

// readTable reads layers.txt.
func readTable(t *testing.T) map[string]row {
	t.Helper()
	table := make(map[string]row)
	for line := range strings.Lines(readPage(t, "layers.txt")) {
		if line == "\n" || line[0] == '#' {
			continue
		}
		cells := strings.Split(line, "|")
		if len(cells) != 3 {
			t.Fatalf("row %q has %d cells, want 3", line, len(cells))
		}
		for p := range strings.FieldsSeq(cells[0]) {
			table[p] = row{strings.Fields(cells[1]), strings.Fields(cells[2])}
		}
	}
	return table
}

// A listed package is what go list says of it.
type listed struct {
	ImportPath, Name, Dir, Export string
	Imports, GoFiles              []string
	ImportMap                     map[string]string
}

// list runs go list in a folder, with more variables in its environment.
func list(t *testing.T, dir string, env []string, args ...string) (all []listed) {
	t.Helper()
	fields := "-json=ImportPath,Name,Dir,Imports,GoFiles,ImportMap"
	if slices.Contains(args, "-export") {
		fields += ",Export"
	}
	cmd := exec.Command("go", append([]string{"list", fields}, args...)...)
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append(os.Environ(), env...), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	for text := json.NewDecoder(bytes.NewReader(out)); text.More(); {
		var p listed
		if err := text.Decode(&p); err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
	return all
}
