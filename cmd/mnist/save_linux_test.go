package main

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// The first peer is killed while it writes the model, into a pipe that has taken the
// beginning and no more. The next one writes all of it.
//
// Promise: one result.
func TestRealKillWhileSaving(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	parallel(t)
	launcher(t)
	pipe := filepath.Join(t.TempDir(), "pipe.safetensors")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Skip(err)
	}
	out, err := os.OpenFile(pipe, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	open, err := os.OpenFile(pipe, os.O_WRONLY, 0) // so that it does not end with the first writer
	if err != nil {
		t.Fatal(err)
	}
	j := startJob(t, "-n", "3", "PROG", "-hidden", "128", "-steps", "10", "-save", pipe) // more than a pipe holds
	j.release()
	first := make([]byte, 64)
	if _, err := io.ReadFull(out, first); err != nil {
		t.Fatal(err)
	}
	j.kill(0, syscall.SIGKILL)
	written := make(chan []byte, 1)
	go func() {
		b, _ := io.ReadAll(out) // what is missing is missed below
		written <- b
	}()
	ends := j.succeed(2)
	open.Close()
	all := <-written
	at := bytes.LastIndex(all, first) // a second beginning
	if at < 0 {
		t.Fatalf("nobody has written the model; %d bytes are there", len(all))
	}
	file := filepath.Join(t.TempDir(), "m.safetensors")
	if err := os.WriteFile(file, all[at:], 0o600); err != nil {
		t.Fatal(err)
	}
	if s := parseSummary(t, mnist(t, "-data", built.dir, "-steps", "1", "-load", file, "-lr", "1e-9")); s.Accuracy != ends[0].Accuracy {
		t.Errorf("the model in the file has an accuracy of %v, want %v", s.Accuracy, ends[0].Accuracy)
	}
}
