package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestWhyNoHook(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "sitecustomize.py"), nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct{ command, path, want string }{
		{"python3 train.py -I", "src:/ours:.", ""},
		{"python3 -Werror::ImportWarning -m train -E", "/ours", ""},
		{"python3 train.py", "src", `changed to "src"`},
		{"python3 train.py", "", `changed to ""`},
		{"python3 train.py", ".:/ours", "sitecustomize.py hides"},
		{"python3 -uI train.py", "/ours", "option -I"},
		{"python3 -X dev -E train.py", "/ours", "option -E"},
	} {
		env := []string{"RINGRUN_MODULE=/ours/ringrun_redirect.py", "PYTHONPATH=" + tt.path}
		got := whyNoHook(strings.Fields(tt.command), env, dir)
		if !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("PYTHONPATH=%s %s: got %q, want %q", tt.path, tt.command, got, tt.want)
		}
	}
}
