package main

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestDeferredSignals checks that a handler which exits at once runs only after the last checkpoint, and that
// delivering the signal does not kill a program without a handler.
func TestDeferredSignals(t *testing.T) {
	group(t)
	for name, tt := range map[string]struct {
		catch   string
		wrapped bool
		signal  syscall.Signal
		status  int
		want    string
	}{
		"Ctrl-C":                 {catch: "INT,TERM", signal: syscall.SIGINT, status: 130, want: "got interrupt"},
		"SIGTERM":                {catch: "INT,TERM", signal: syscall.SIGTERM, status: 143, want: "got terminated"},
		"Ctrl-C as SIGTERM":      {catch: "TERM", signal: syscall.SIGINT, status: 130, want: "got terminated"},
		"Ctrl-C under a script":  {catch: "INT,TERM", wrapped: true, signal: syscall.SIGINT, status: 130, want: "got interrupt"},
		"SIGTERM under a script": {catch: "INT,TERM", wrapped: true, signal: syscall.SIGTERM, want: "got terminated"},
		"Ctrl-C, no handler":     {signal: syscall.SIGINT, status: 130, want: "handled: false"},
		"SIGTERM, no handler":    {signal: syscall.SIGTERM, want: "handled: false"},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			prog, err := buildHandlers()
			if err != nil {
				t.Fatal(err)
			}
			if tt.wrapped {
				script := filepath.Join(s.dir, "start.sh")
				writeFile(t, script, "#!/bin/sh\n'"+prog+"' \"$@\"\nexit $?\n", 0o700)
				prog = script
			}

			saved := filepath.Join(s.dir, "saved")
			l := s.ringrun("-grace", "10m", "-checkpoint", saved, "-checkpoint-every", "1h", prog, "-defer", "-catch="+tt.catch)
			l.until(1, `training \d+`)
			l.signal(tt.signal)
			output := l.ends(tt.status, tt.want)

			if !hasCheckpoint(saved) {
				t.Errorf("there is no checkpoint; ringrun said:\n%s", output)
			}
			if strings.Contains(tt.catch, "INT") && strings.Contains(output, "handled: false") {
				t.Errorf("the handler was not detected; ringrun said:\n%s", output)
			}
		})
	}
}
