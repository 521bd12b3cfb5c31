package main

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

func block(command, output string) string {
	return "```console\n$ " + command + "\n" + output + "```\n"
}

func TestFill(t *testing.T) {
	outputs := map[string]string{
		"ringbench":   "# gpt2, tuned: 4454.3 ms, mean 4425.3\n# torchft: 67.0 s, longest pause\n# the limit of overlap: 4 ms\n  DDP  1.00  \n",
		"go test ./x": "goos: linux\nBenchmarkA/rate=1gbit-2   \t   3\t   1.3 max-x-limit\t 0.9 min-x-limit\t 12.5 ms-step\t  1.1 x-limit\n    a_test.go:1: one turn\nPASS\n",
	}
	const prose = "Text.\n```sh\nnot run\n```\n"
	page := "All figures are from before.\n" + block("ringbench", "old\n") + prose + block("go test ./x", "")
	want := "All figures are from now.\n" + block("ringbench", "# the limit of overlap: 4 ms\n  DDP  1.00\n") + prose +
		block("go test ./x", "A/rate=1gbit: 12.5 ms-step, 1.1 x-limit (0.9 to 1.3)\n")

	got, err := fill(page, "now", func(command string) (string, error) { return outputs[command], nil })
	if got != want || err != nil {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
}

func TestFailedAndSkippedBenchmarksAreErrors(t *testing.T) {
	broken := errors.New("broken")
	_, err := fill(block("fails", "")+block("go test skips", ""), "", func(command string) (string, error) {
		if command == "fails" {
			return "", broken
		}
		return "PASS\n", nil
	})
	if !errors.Is(err, broken) || !strings.Contains(err.Error(), "go test skips has printed no result") {
		t.Errorf("got %v, want both commands named", err)
	}
}

func TestUnsetVariables(t *testing.T) {
	t.Setenv("GIVEN", "yes")
	t.Setenv("MISSING", "")
	got := unsetVariables(block(`go test -run '^$' "$GIVEN" "$MISSING"`, "$OUTPUT\n") + block("echo $MISSING", ""))
	if !slices.Equal(got, []string{"MISSING"}) {
		t.Errorf("got %q, want only MISSING", got)
	}
}
