package main

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock/nolocks"
)

// TestBuildWithoutFlock checks that the cause is named when the go command itself needs the locks.
func TestBuildWithoutFlock(t *testing.T) {
	parallel(t)
	s := newStage(t)
	program, err := filepath.Abs("testdata/trainer")
	if err != nil {
		t.Fatal(err)
	}

	nolocks.Imitate(t, syscall.ENOSYS, func() {
		s.ringrun(program).ends(1, `^ringrun: .* is Go code, and the go command cannot lock .* give ringrun the executable$`)
	})
}
