package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/model"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

func TestModel(t *testing.T) {
	parallel(t)
	s, dir := newStage(t), t.TempDir()
	path := filepath.Join(dir, "m.safetensors")
	if err := safetensors.WriteFile(path, map[string]string{"steps": "5"}, safetensors.Of("w", []float32{1, -2}, 2, 1)); err != nil {
		t.Fatal(err)
	}
	s.ringrun("model", path).ends(0, `^  steps  5$`, `^w +f32 +\[2 1\] +-2 +1 *$`)
	s.ringrun("model", path, path).ends(0, `m\.safetensors has the same 1 tensor as `)
	var r model.Report
	if err := json.Unmarshal([]byte(s.ringrun("model", "-json", path).ends(0)), &r); err != nil || r.Parameters != 2 || r.Tensors[0].Range.Least != -2 {
		t.Errorf("%+v, error %v", r, err)
	}
	text := filepath.Join(dir, "text")
	if err := os.WriteFile(text, []byte("no model at all"), 0o600); err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{
		"model": `no FILE`, "model " + text: `text: .*this is no safetensors file$`, "model " + filepath.Dir(dir): `is a folder`, "model " + path + " " + dir + "/none": `none: no such file`,
	} {
		status := 1
		if args == "model" {
			status = 2
		}
		s.ringrun(strings.Fields(args)...).ends(status, want)
	}
}
