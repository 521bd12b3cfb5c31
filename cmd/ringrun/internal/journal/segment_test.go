package journal

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
)

// TestFolderHangs has a reader that keeps up, and a late one that needs a file.
func TestFolderHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		earlier := Open(dir, smallBounds, 1, 0)
		earlier.Append(Lives, []byte("earlier"))
		earlier.Close()

		j := Open(dir, smallBounds, 2, 0)
		live := j.After(0)
		readAll(live)
		answers := make(chan struct{})
		j.files.Go(dir, func() { <-answers })

		for i := range 1000 {
			text := fmt.Sprint("line ", i)
			j.Append(Output, []byte(text))
			if got := readAll(live); !slices.Equal(got, []string{text}) {
				t.Fatalf("read %q, want %q", got, text)
			}
		}
		late := j.After(0)
		if got := readAll(late); got != nil || !late.IsStuck() || j.IsOnDisk() || late.Behind() > smallBounds[Output]/2 {
			t.Errorf("read %q of %d bytes; stuck: %t, on disk: %t", got, late.Behind(), late.IsStuck(), j.IsOnDisk())
		}
		j.Close()

		close(answers)
		synctest.Wait()
		got := readAll(late)
		stored := readAll(Open(dir, smallBounds, 3, 0).After(0))
		if !slices.Equal(got, stored) || !slices.Contains(got, "earlier") || !slices.Contains(got, "line 999") {
			t.Errorf("after the hang the reader gets %q, and the files have %q", got, stored)
		}
	})
}

// TestReaderCrossesIntoMemory reads a segment whose beginning is only in its file.
func TestReaderCrossesIntoMemory(t *testing.T) {
	j := Open(t.TempDir(), DefaultBounds, 1, 0)
	defer j.Close()

	var want []string
	for i := range 200 {
		want = append(want, fmt.Sprintf("%10000d", i))
		j.Append(Audit, []byte(want[i]))
		j.flush()
	}
	if got, kept := readAll(j.After(0)), len(j.segments[Audit][0].memory); !slices.Equal(got, want) || kept > 2*tailBytes {
		t.Errorf("read %d of %d records, with %d bytes in memory", len(got), len(want), kept)
	}
}
