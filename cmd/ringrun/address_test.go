package main

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/web/webtest"
)

// Who knows the address of a worker finds the run there also when another has taken its
// place. A newcomer that loads its data hears meanwhile who is in the run.
func TestAddressesStay(t *testing.T) {
	parallel(t)
	s := newStage(t)
	port := webtest.FreePorts(t, 2)
	first, second := fmt.Sprint("127.0.0.1:", port), fmt.Sprint("127.0.0.1:", port+1)
	l := s.ringrun("-n", "2", "-port", fmt.Sprint(port), trainerProg(t))
	l.until(2, `^\[\d\] step 11$`)

	late := s.ringrun("-join", first, workerProg(t), "-mute")
	file := late.until(1, `mute (.+)`)[0][1]
	for end := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		text, err := os.ReadFile(file)
		if err != nil || time.Now().After(end) {
			t.Fatalf("%s: %v; want %s in %q", file, err, second, text)
		}
		if strings.Contains(string(text), second+"\n") {
			break
		}
	}
	late.signal(syscall.SIGTERM)
	late.ends(128 + int(syscall.SIGTERM))
	if _, err := os.Stat(file); err == nil {
		t.Errorf("%s is left", file)
	}

	s.kill(s.pids()["p0"])
	l.until(1, `p2 joined`)
	s.ringrun("status", first).ends(0, `p2-\w+ `)
	l.signal(syscall.SIGTERM)
	l.ends(128 + int(syscall.SIGTERM))
}
