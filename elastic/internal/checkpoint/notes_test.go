package checkpoint

import (
	"io"
	"testing"

	"go.uber.org/zap"
)

func TestNoteLivesAsLongAsItsCheckpoint(t *testing.T) {
	k := NewWriter(Config{Dir: t.TempDir(), Keep: 2}, zap.NewNop(), func(uint64, string, error) {})
	header := func(steps uint64) Header { return Header{Steps: steps, Lineage: someCheckpoint().header.Lineage} }
	write := func(steps uint64, notes ...string) {
		t.Helper()
		if err := k.Begin(header(steps), func(io.Writer) error { return nil }); err != nil {
			t.Fatal(err)
		}
		for _, note := range notes {
			k.Annotate([]byte(note))
		}
		if err := k.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(when string, steps uint64, want string) {
		t.Helper()
		if got := string(k.NoteOf(header(steps))); got != want {
			t.Errorf("%s, step %d has the note %q, want %q", when, steps, got, want)
		}
	}

	write(1, "inputs", "inputs and rates")
	write(2, "of an earlier run")
	expect("at first", 1, "inputs and rates")

	write(2)
	expect("after it is written again", 2, "")

	write(3)
	expect("after it is pruned", 1, "")
}
