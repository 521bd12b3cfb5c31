package agent

import (
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// What a full disk does not take is told, when it begins and in all, and the file
// says where it is missing.
func TestLogOnFullDisk(t *testing.T) {
	disk := &smallDisk{room: 10}
	var told []string
	k := &logWriter{to: disk, name: "/out/worker-3.log", worker: 3, tell: func(s string) { told = append(told, s) }}
	for _, line := range []string{"first", "second", "third"} { // the last letters of the second do not fit
		k.write([]byte(line))
	}
	disk.room = 1000
	k.write([]byte("fourth"))
	disk.room = 0
	k.write([]byte("fifth"))
	k.close()
	if want := "first\nseco\nringrun: 9 bytes are missing here: no space left on device\nfourth\n"; disk.text != want {
		t.Errorf("the file holds\n%s\nwant\n%s", disk.text, want)
	}
	if want := []string{
		"/out/worker-3.log: no space left on device: what worker 3 prints is not kept until it can be; training goes on",
		"15 bytes that worker 3 printed are missing in /out/worker-3.log: no space left on device",
	}; !slices.Equal(told, want) {
		t.Errorf("told\n%s\nwant\n%s", strings.Join(told, "\n"), strings.Join(want, "\n"))
	}
}

// A smallDisk is a disk with so much room.
type smallDisk struct {
	text string
	room int
}

func (s *smallDisk) Close() error { return nil }

func (s *smallDisk) Write(p []byte) (int, error) {
	n := min(len(p), s.room)
	s.text += string(p[:n])
	if s.room -= n; n < len(p) {
		return n, &fs.PathError{Op: "write", Path: "/out/worker-3.log", Err: syscall.ENOSPC}
	}
	return n, nil
}
