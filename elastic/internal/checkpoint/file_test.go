package checkpoint

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func someCheckpoint() *Copy {
	c := &Copy{header: Header{Steps: 7, Lineage: Lineage{Count: 500, Seed: 1, Digest: []byte("a model")}}}
	if _, err := c.Write([]byte(strings.Repeat("a state ", 100))); err != nil {
		panic(err)
	}
	return c
}

// stepsIn returns the steps of the checkpoints in a folder.
func stepsIn(t *testing.T, dir string) []uint64 {
	t.Helper()
	all, err := list(dir)
	if err != nil {
		t.Fatal(err)
	}
	steps := make([]uint64, len(all))
	for i, s := range all {
		steps[len(all)-1-i] = s.steps
	}
	return steps
}

func fileOf(c *Copy) []byte {
	var b bytes.Buffer
	if err := c.writeTo(&b); err != nil {
		panic(err)
	}
	return b.Bytes()
}

func check(b []byte) (Header, error) { return verify(bytes.NewReader(b), int64(len(b))) }

// A file under its final name is whole if the disk keeps what it has synced. Otherwise its SHA-256 shows the
// damage.
//
// Promise: whole checkpoints.
func TestCheckpointFile(t *testing.T) {
	good := fileOf(someCheckpoint())
	h, err := check(good)
	if err != nil || h.Steps != 7 || h.Count != 500 || string(h.Digest) != "a model" {
		t.Fatalf("%+v, %v", h, err)
	}
	if want := h.Lineage.ID() + "-000000000007.ckpt"; h.name() != want || !fileName.MatchString(want) {
		t.Errorf("named %s, want %s", h.name(), want)
	}
	for i := range good {
		bad := bytes.Clone(good)
		bad[i] ^= 0x40
		if _, err := check(bad); !errors.Is(err, ErrUnusable) {
			t.Fatalf("byte %d of %d damaged: %v, want %v", i, len(good), err, ErrUnusable)
		}
	}
	for n := range good {
		if _, err := check(good[:n]); !errors.Is(err, ErrUnusable) {
			t.Fatalf("cut to %d of %d bytes: %v, want %v", n, len(good), err, ErrUnusable)
		}
	}
	if _, err := check(append(good, 0)); !errors.Is(err, ErrUnusable) {
		t.Errorf("one byte more: %v, want %v", err, ErrUnusable)
	}
}

// A file that version 1 was written with is read, and its training has the same name.
func TestVersion1(t *testing.T) {
	const name = "e0c27884-000000000007.ckpt"
	b, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	h, err := check(b)
	if err != nil || h.Count != 100 || h.Seed != 3 || string(h.Digest) != "a model" || h.name() != name {
		t.Errorf("%+v, named %s, %v", h, h.name(), err)
	}
}

// Promise: whole checkpoints.
func FuzzCheckpoint(f *testing.F) {
	good := fileOf(someCheckpoint())
	f.Add(good)
	f.Add(good[:20])
	f.Add(binary.LittleEndian.AppendUint32([]byte("RRCK\x01\x00\x00\x00"), 1<<31))
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := check(b)
		if err == nil && (h.Bytes < 0 || h.Bytes > int64(len(b))) {
			t.Errorf("%d bytes hold a state of %d", len(b), h.Bytes)
		}
		if err != nil && !errors.Is(err, ErrUnusable) {
			t.Errorf("%v, want an error that wraps %v", err, ErrUnusable)
		}
	})
}

// What writers that died have left is removed, and what lies ahead is not.
//
// At most Keep files up to the newest remain, and files of other trainings are not touched.
//
// Promise: whole checkpoints.
func TestPrune(t *testing.T) {
	dir := t.TempDir()
	c := someCheckpoint()
	for _, steps := range []uint64{3, 4, 5, 6, 9} {
		c.header.Steps = steps
		if _, err := c.Save(dir); err != nil {
			t.Fatal(err)
		}
	}
	c.header.Steps = 2
	left := filepath.Join(dir, "."+c.header.name()+".123.tmp")
	if err := os.WriteFile(left, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	c.header.Steps = 6
	if err := prune(dir, c.header, 2); err != nil {
		t.Fatal(err)
	}
	if got := stepsIn(t, dir); !slices.Equal(got, []uint64{5, 6, 9}) {
		t.Errorf("%v are left, want 5, 6, 9", got)
	}
}

// TestOtherData: a checkpoint of other samples is refused with what the program says of them. Those of
// old say nothing; both are named alike, so that a training goes on in its files.
func TestOtherData(t *testing.T) {
	old := Lineage{Count: 500, Seed: 1, Digest: []byte("a model")}
	with := old
	with.Data = []byte("rows")
	if old.ID() != with.ID() {
		t.Errorf("named %s and %s", old.ID(), with.ID())
	}
	p := Program{Lineage: old, FitsData: func(digest []byte) error {
		if string(digest) != "rows" {
			return errors.New("line 7 is another")
		}
		return nil
	}}
	for _, tt := range []struct{ data, want string }{{"", ""}, {"rows", ""}, {"others", "line 7 is another"}} {
		c := someCheckpoint()
		c.header.Data = []byte(tt.data)
		path := filepath.Join(t.TempDir(), "c")
		if err := os.WriteFile(path, fileOf(c), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := p.checkHeader(path)
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("data %q: %v, want %q", tt.data, err, tt.want)
		}
	}
}
