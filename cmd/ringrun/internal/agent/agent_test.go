package agent

import (
	"bufio"
	"bytes"
	"encoding/json"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

func TestEventsAmongOtherWords(t *testing.T) {
	said := "welcome\n\x1b]0;me@host\a" + `{"kind":"ready"}` + "\nmail\n{" + `{"kind":"exited","status":3}` + "\n" + `{"kind":` + "\n"
	c := &Conn{lines: bufio.NewReader(strings.NewReader(said))}
	for _, want := range []Event{{Kind: evReady}, {Kind: EvExited, Status: 3}, {}} {
		if got, err := c.next(); !reflect.DeepEqual(got, want) || (err != nil) != (want.Kind == "") {
			t.Errorf("%+v, %v; want %+v", got, err, want)
		}
	}
}

// An agent does not read for a while. Whoever sends to it goes on, and when it
// reads again it finds everything in order, and then the end.
func TestSendNeverWaits(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	c := &Conn{in: &sendQueue{to: w}}
	const n = 300
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		for i := range n {
			c.Send(Request{Start: &Start{Worker: i, Env: []string{string(bytes.Repeat([]byte{'x'}, 1<<10))}}})
		}
		c.in.close()
	}()
	select {
	case <-sent:
	case <-time.After(time.Minute):
		t.Fatalf("%d requests to an agent that does not read have not been sent after %v", n, time.Minute)
	}
	d := json.NewDecoder(r)
	for i := range n {
		var q Request
		if err := d.Decode(&q); err != nil || q.Start == nil || q.Start.Worker != i {
			t.Fatalf("request %d arrives as %+v, %v", i, q.Start, err)
		}
	}
	if err := d.Decode(&Request{}); err != io.EOF {
		t.Errorf("after the last request: %v, want the end", err)
	}
	<-c.in.close()
}

// An agent that is gone takes nothing: what is put after that is dropped.
func TestSendToNobody(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	c := &Conn{in: &sendQueue{to: w}}
	c.Send(Request{Detach: true})
	<-c.in.close()
	c.Send(Request{Detach: true})
	<-c.in.close()
}

// An exit recorder keeps the line with which a program crashed, unless it ended otherwise.
func TestExitRecorder(t *testing.T) {
	lines := "all is well\npanic: first [recovered]\n\tpanic: again\n\ngoroutine 1 [running]:\nexit status 2\n"
	for _, tt := range []struct {
		e     Event
		crash string
	}{
		{Event{Status: 2}, "panic: first [recovered]"}, {Event{Status: 1}, ""},
		{Event{Signal: syscall.SIGSEGV}, "panic: first [recovered]"}, {Event{Signal: syscall.SIGKILL}, ""},
	} {
		c := &exitRecorder{dir: t.TempDir(), end: blackbox.End{ID: "p0"}, ooms: &oomWatcher{}}
		for line := range strings.Lines(lines) {
			c.recordStderr([]byte(line))
		}
		c.exited()
		end := c.finish(tt.e, nil, "")
		if end.Crash != tt.crash || end.Last != "exit status 2" || end.Number != int(tt.e.Signal) {
			t.Errorf("%+v: %+v", tt.e, end)
		}
		if _, ends, _, err := blackbox.ReadFolder(c.dir); err != nil || len(ends) != 1 || ends[0] != *end {
			t.Errorf("read %v, %v", ends, err)
		}
	}
}

func TestOOMKills(t *testing.T) {
	name := filepath.Join(t.TempDir(), "memory.events")
	h := oomWatcher{files: []string{"/nonexistent", name}}
	for _, tt := range []struct {
		text string
		want bool
	}{{"low 0\noom 1\noom_kill 3\n", true}, {"oom_kill 3\noom_group_kill 7\n", true}, {"oom_kill 0\n", false}} {
		if err := os.WriteFile(name, []byte(tt.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := h.grew(); got != tt.want {
			t.Errorf("with %q: %v, want %v", tt.text, got, tt.want)
		}
	}
}

// What a full disk does not take is told, when it begins and in all, and the file
// says where it is missing.
func TestLogOnFullDisk(t *testing.T) {
	disk := &smallDisk{room: 10}
	var told []string
	k := &logWriter{to: disk, name: "/out/worker-3.log", worker: 3, notify: func(s string) { told = append(told, s) }}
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
		"/out/worker-3.log: no space left on device: the output of worker 3 is not saved until the file can be written again; training continues",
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
