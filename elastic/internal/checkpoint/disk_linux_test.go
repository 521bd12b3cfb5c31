package checkpoint

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
	"go.uber.org/zap"
)

// writerWithRoom returns a Writer for a disk that takes so many checkpoints, whether they are complete or not.
func writerWithRoom(dir string, room int) *Writer {
	k := NewWriter(Config{Dir: dir, Keep: 3}, zap.NewNop(), nil)
	k.Write = func(c *Copy, dir string) (string, error) {
		if files, _ := filepath.Glob(filepath.Join(dir, "*.ckpt*")); len(files) >= room {
			return "", &os.PathError{Op: "write", Path: dir, Err: syscall.ENOSPC}
		}
		return c.Save(dir)
	}
	return k
}

func saveAt(k *Writer, steps uint64) (string, error) {
	c := someCheckpoint()
	c.header.Steps = steps
	return k.save(c)
}

// newestIntact returns the steps of the checkpoint from which a run would resume, or 0.
func newestIntact(dir string) uint64 {
	file, _, err := OpenNewest(dir)
	if err != nil {
		return 0
	}
	defer file.Close()
	return file.Steps
}

// A disk with room for two checkpoints has the newest. With room for one, that one stays.
//
// Promise: whole checkpoints.
func TestFullDisk(t *testing.T) {
	for room, want := range map[int][]uint64{1: {98}, 2: {100, 101}, 3: {99, 100, 101}} {
		k := writerWithRoom(t.TempDir(), room)
		for _, steps := range []uint64{98, 99, 100, 101} {
			_, err := saveAt(k, steps)
			if fits := room > 1 || steps == 98; fits != (err == nil) || (!fits && !full(err)) {
				t.Errorf("room for %d, step %d: %v", room, steps, err)
			}
		}
		if got := stepsIn(t, k.Dir); !slices.Equal(got, want) || newestIntact(k.Dir) != want[len(want)-1] {
			t.Errorf("room for %d: checkpoints %v, want %v", room, got, want)
		}
	}
}

func TestDamagedCheckpointGivesWayToAnIntactOne(t *testing.T) {
	k := writerWithRoom(t.TempDir(), 2)
	_, first := saveAt(k, 1)
	path, second := saveAt(k, 2)
	if err := errors.Join(first, second, os.Truncate(path, 100)); err != nil {
		t.Fatal(err)
	}

	if _, err := saveAt(k, 3); err != nil || !slices.Equal(stepsIn(t, k.Dir), []uint64{1, 3}) {
		t.Errorf("checkpoints %v, %v", stepsIn(t, k.Dir), err)
	}
}

func TestOnlyDeadWritersLoseTheirFiles(t *testing.T) {
	k := writerWithRoom(t.TempDir(), 3)
	dead := filepath.Join(k.Dir, ".00000000-000000000009.ckpt.over.tmp")
	live, err := os.Create(filepath.Join(k.Dir, ".00000000-000000000009.ckpt.1.tmp"))
	if err != nil {
		t.Fatal(err)
	}
	defer live.Close()
	_, locking := lockAlone(live)
	_, first := saveAt(k, 1)
	if err := errors.Join(locking, first, os.WriteFile(dead, nil, 0o600)); err != nil {
		t.Fatal(err)
	}

	if _, err := saveAt(k, 2); err != nil {
		t.Errorf("the file of a dead writer keeps the disk full: %v", err)
	}
	if _, err := os.Stat(live.Name()); err != nil {
		t.Error(err)
	}
}

const (
	faultFolder = "TEST_CHECKPOINT_FOLDER"
	faultRoom   = "TEST_CHECKPOINT_ROOM"
	wroteLine   = "the checkpoint is written"
)

// The writer of TestFaultAtEachSystemCall runs in the first thread, which is the one that strace follows.
func init() {
	dir := os.Getenv(faultFolder)
	if dir == "" {
		return
	}

	runtime.LockOSThread()
	room, _ := strconv.Atoi(os.Getenv(faultRoom))
	k := writerWithRoom(dir, room)
	k.Keep = 1
	if _, err := saveAt(k, 3); err == nil {
		fmt.Println(wroteLine)
	}
	os.Exit(0)
}

// TestFaultAtEachSystemCall kills a real writer, or reports a full disk to it, at each of its system calls in turn.
//
// Promise: whole checkpoints.
func TestFaultAtEachSystemCall(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	if _, err := exec.LookPath("strace"); err != nil {
		t.Skip(err)
	}

	for _, room := range []int{2, 9} {
		for _, fault := range []string{"signal=KILL", "error=ENOSPC"} {
			faults := 0
			for _, call := range []string{"openat", "flock", "write", "fsync", "renameat,?renameat2", "unlinkat", "close"} {
				for nth := 1; meetsFault(t, room, call, fault, nth); nth++ {
					faults++
				}
			}
			if faults < 20 {
				t.Errorf("room for %d, %s: only %d calls were met", room, fault, faults)
			}
		}
	}
}

// meetsFault tries one fault on a folder with two checkpoints. It returns false if the writer makes fewer such calls.
func meetsFault(t *testing.T, room int, call, fault string, nth int) bool {
	k := writerWithRoom(t.TempDir(), room)
	_, first := saveAt(k, 1)
	_, second := saveAt(k, 2)
	if err := errors.Join(first, second); err != nil {
		t.Fatal(err)
	}

	inject := fmt.Sprintf("inject=?%s:%s:when=%d", call, fault, nth)
	writer := exec.Command("strace", "-e", "trace=?"+call, "-e", inject, os.Args[0])
	writer.Env = append(os.Environ(), faultFolder+"="+k.Dir, faultRoom+"="+strconv.Itoa(room))
	output, _ := writer.CombinedOutput() // it may be killed

	least := uint64(2)
	if bytes.Contains(output, []byte("\n"+wroteLine)) {
		least = 3
	}
	if got := newestIntact(k.Dir); got < least {
		t.Errorf("room for %d, %s: the newest intact checkpoint has %d steps\n%s", room, inject, got, output)
	}
	if _, err := saveAt(k, 4); err != nil || newestIntact(k.Dir) != 4 {
		t.Errorf("room for %d, %s: no later checkpoint is written: %v", room, inject, err)
	}
	return bytes.Contains(output, []byte("(INJECTED)")) || bytes.Contains(output, []byte("killed by SIGKILL"))
}
