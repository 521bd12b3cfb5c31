package check

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestDescribePrinted(t *testing.T) {
	printing := func(output string) *run {
		var l lastLines
		for part := range slices.Chunk([]byte(output), 7) {
			l.Write(part)
		}
		return &run{printed: l.printed}
	}
	first := printing("[0] epoch 1: loss 2.50 in 1.1 s\n[0] epoch 2: loss 1.50 in 1.2 s\n[0] mean 0.5\n[0] mean 0.4\n")
	again := printing("[0] epoch 1: loss 2.50 in 1.3 s\n[0] epoch 2: loss 1.50 in 1.2 s\n[0] mean 0.5\n[0] mean 0.4\n")

	for output, want := range map[string]string{
		"[0] epoch 2: loss 1.50 in 0.3 s\n[0] mean 0.4\n":     "",
		"[0] loaded 1.5 MB\nringrun: mean 0.1\n":              "",
		"[0] epoch 2: loss 0.25 in 0.3 s\n[0] mean 0.1\n":     `"epoch 2: loss 0.25 in 0.3 s", instead of "epoch 2: loss 1.50 in 1.2 s"`,
		"[0] epoch 2: loss 1.50 in 1.2 s\n[0] mean 1.0e-01\n": `"mean 1.0e-01", which an undisturbed run does not`,
	} {
		got := describePrinted(first, again, printing(output))
		if (len(got) == 0) != (want == "") || !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("%q gives the notes %q, want %q", output, got, want)
		}
	}
}

func TestNotesDoNotRepeatAFailure(t *testing.T) {
	failed := &run{plan: plan{name: killName}, notes: []string{"the peers divide 12 rows", "the input differs"}, err: failure("bridge: the input differs")}
	want := []string{`Note from "a kill and a newcomer": the peers divide 12 rows`}
	if got := describeNotes(failed); !slices.Equal(got, want) {
		t.Errorf("notes %q, want %q", got, want)
	}
}
