package journal

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var smallBounds = Bounds{Lives: 1 << 20, Reports: 1 << 20, Audit: 1 << 20, Output: 4 << 10}

func readAll(r *Reader) (all []string) {
	for {
		data, ok := r.Next(math.MaxUint64)
		if !ok {
			return all
		}
		all = append(all, string(data))
	}
}

// TestFloodDropsOnlyOutput has one reader that keeps up, and one that comes at the end.
func TestFloodDropsOnlyOutput(t *testing.T) {
	for name, dir := range map[string]string{"files": t.TempDir(), "memory": "", "no folder": filepath.Join(t.TempDir(), "none")} {
		j := Open(dir, smallBounds, 1, 0)
		defer j.Close()
		live := j.After(0)

		var others []string
		for i := range 2000 {
			class, text := Output, fmt.Sprintf("%04d output", i)
			if i%100 == 0 {
				class, text = Class(i%3), fmt.Sprintf("%04d other", i)
				others = append(others, text)
			}
			j.Append(class, []byte(text))
			if got := readAll(live); !slices.Equal(got, []string{text}) || live.Behind() != 0 {
				t.Fatalf("%s: read %q, want %q", name, got, text)
			}
			j.flush() // a segment ends earlier while its records wait in memory
		}

		late := j.After(0)
		if size := late.Behind(); size > smallBounds[Output]+1000 {
			t.Errorf("%s: %d bytes are kept", name, size)
		}
		got := readAll(late)
		if !slices.IsSorted(got) || got[len(got)-1] != "1999 output" {
			t.Errorf("%s: a late reader gets %q", name, got)
		}
		if got = slices.DeleteFunc(got, func(s string) bool { return strings.HasSuffix(s, "output") }); !slices.Equal(got, others) {
			t.Errorf("%s: a late reader gets %q, want %q", name, got, others)
		}
		if files, _ := os.ReadDir(dir); j.IsOnDisk() != (name == "files") || len(files) > segmentsPerClass+3 {
			t.Errorf("%s: on disk: %t, in %d files", name, j.IsOnDisk(), len(files))
		}
	}
}

// TestPowerCut tears a record that has been read. The next writer's clock is behind.
func TestPowerCut(t *testing.T) {
	dir := t.TempDir()
	long := strings.Repeat("x", 3*readBytes)
	j := Open(dir, DefaultBounds, 7, 0)
	j.Append(Lives, []byte(long))
	j.Append(Lives, []byte("torn"))
	j.Close()
	if s := j.segments[Lives][0]; os.Truncate(s.name, s.size-2) != nil {
		t.Fatal("cannot tear the file")
	}

	next := Open(dir, DefaultBounds, 3, 0)
	defer next.Close()
	next.Append(Lives, []byte("new"))
	for after, want := range map[uint64][]string{0: {long, "new"}, j.Last(): {"new"}} {
		if got := readAll(next.After(after)); !slices.Equal(got, want) {
			t.Errorf("after %d: %.10q, want %.10q", after, got, want)
		}
	}
}

func TestFailedWriteLosesNothing(t *testing.T) {
	j := Open(t.TempDir(), smallBounds, 1, 0)
	j.Append(Audit, []byte("first"))
	j.flush()
	j.segments[Audit][0].file.Close()
	j.Append(Audit, []byte("second"))
	j.flush()

	if got := readAll(j.After(0)); !slices.Equal(got, []string{"first", "second"}) || j.IsOnDisk() {
		t.Errorf("read %q; on disk: %t", got, j.IsOnDisk())
	}
}

// FuzzDamagedFile checks that no content of an old file hides a new record.
func FuzzDamagedFile(f *testing.F) {
	f.Add([]byte("4294967297 a\n\x00\x00\n8589934593 b\n4294967298"))
	f.Fuzz(func(t *testing.T, text []byte) {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "lives-0000000100000001"), text, 0o600); err != nil {
			t.Fatal(err)
		}
		j := Open(dir, smallBounds, 1, 0)
		defer j.Close()
		j.Append(Output, []byte("new"))
		if got := readAll(j.After(0)); !slices.Contains(got, "new") {
			t.Errorf("read %q", got)
		}
	})
}
