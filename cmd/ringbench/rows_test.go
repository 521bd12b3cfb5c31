package main

import (
	"bytes"
	"regexp"
	"strings"
	"testing"
)

// All ways must come to the same loss, or the command fails.
func TestRows(t *testing.T) {
	var stdout, stderr bytes.Buffer
	args := strings.Fields("ringbench rows -n 2 -rows 20k -width 4 -touched 1% -turns 1 -time 20ms")
	if run(t.Context(), args, &stdout, &stderr) != 0 {
		t.Fatal(stderr.String())
	}
	if !regexp.MustCompile(`(?s)200 of 20000 rows of 4.*-sparse always +2 .*auto with 2 over -sparse never with 2: `).Match(stdout.Bytes()) {
		t.Errorf("it prints\n%s", &stdout)
	}
}

func TestRowsFlags(t *testing.T) {
	for args, want := range map[string]string{
		"-touched 0":         `-touched: "0", expected a share`,
		"-touched 1%,200%":   `-touched: "200%"`,
		"-rows 1":            "-rows: expected at least 2",
		"-width 0":           `-width: "0"`,
		"-torch -hosts 2":    "remove -link and -hosts",
		"-rows 2G -width 99": "is too large",
	} {
		var stderr bytes.Buffer
		if run(t.Context(), append([]string{"ringbench", "rows"}, strings.Fields(args)...), &bytes.Buffer{}, &stderr) == 0 || !strings.Contains(stderr.String(), want) {
			t.Errorf("%s: %s, want %q", args, stderr.String(), want)
		}
	}
}
