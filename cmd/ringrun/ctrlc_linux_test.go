package main

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
)

var buildHandlers = sync.OnceValues(func() (string, error) { return buildProg("handlers") })

// signalsIn returns the signals that the worker has printed, sorted and with commas between them.
func signalsIn(output string) string {
	var got []string
	for _, m := range regexp.MustCompile(`(?m)^(?:\[0\] )?got (.*)$`).FindAllStringSubmatch(output, -1) {
		got = append(got, m[1])
	}
	slices.Sort(got)
	return strings.Join(got, ",")
}

func hasCheckpoint(dir string) bool {
	files, _ := filepath.Glob(filepath.Join(dir, "*.ckpt"))
	return len(files) > 0
}

// TestCtrlCReachesOneHandler checks that Ctrl-C runs the handler that a program has, exactly once, and that a program
// which does not end by itself is drained and leaves a checkpoint.
func TestCtrlCReachesOneHandler(t *testing.T) {
	group(t)
	for name, tt := range map[string]struct {
		args    string // of the program
		wrapper string // the lines of a shell script before it starts the program
		signal  syscall.Signal
		want    string
	}{
		"no handler":                {},
		"SIGINT":                    {args: "-catch INT -more 20", want: "interrupt"},
		"SIGINT, inside Run":        {args: "-catch INT -more 20 -late", want: "interrupt"},
		"SIGINT, without an end":    {args: "-catch INT", want: "interrupt"},
		"SIGTERM":                   {args: "-catch TERM", want: "terminated"},
		"both":                      {args: "-catch INT,TERM -more 20", want: "interrupt"},
		"SIGINT under a script":     {args: "-catch INT -more 20", wrapper: ":", want: "interrupt"},
		"SIGTERM under a script":    {args: "-catch TERM", wrapper: ":", want: "terminated"},
		"a script's trap of SIGINT": {wrapper: "trap 'echo got trap' INT", want: "trap"},
		"a script's trap of TERM":   {wrapper: "trap 'echo got trap' TERM", want: "trap"},
		"SIGHUP":                    {args: "-catch HUP", signal: syscall.SIGHUP, want: "hangup"},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			s := newStage(t)
			prog, err := buildHandlers()
			if err != nil {
				t.Fatal(err)
			}
			if tt.wrapper != "" {
				script := filepath.Join(s.dir, "start.sh")
				writeFile(t, script, "#!/bin/sh\n"+tt.wrapper+"\n'"+prog+"' \"$@\"\nexit $?\n", 0o700)
				prog = script
			}
			if tt.signal == 0 {
				tt.signal = syscall.SIGINT
			}

			// A program with a handler for SIGINT is drained after half of the grace.
			savesItself := strings.Contains(tt.args, "-more")
			grace := "2m"
			if tt.want == "interrupt" && !savesItself {
				grace = "20s"
			}
			saved := filepath.Join(s.dir, "saved")
			options := []string{"-grace", grace, "-checkpoint", saved, "-checkpoint-every", "1h", prog}
			l := s.ringrun(append(options, strings.Fields(tt.args)...)...)
			l.until(1, `training`)
			l.signal(tt.signal)
			output := l.ends(128 + int(tt.signal))

			if got := signalsIn(output); got != tt.want {
				t.Errorf("the handlers got %q, want %q; ringrun said:\n%s", got, tt.want, output)
			}
			if strings.Contains(output, "saved by the program") != savesItself || hasCheckpoint(saved) == savesItself {
				t.Errorf("checkpoint: %t, want %t; ringrun said:\n%s", hasCheckpoint(saved), !savesItself, output)
			}
		})
	}
}

// TestSIGINTDrainsAWorker checks that a worker without a handler, which gets SIGINT from another process than its
// launcher, leaves between two steps.
func TestSIGINTDrainsAWorker(t *testing.T) {
	parallel(t)
	prog, err := buildHandlers()
	if err != nil {
		t.Fatal(err)
	}
	l := newStage(t).ringrun("-grace", "2m", prog)
	kill(t, l.until(1, `training (\d+)`)[0][1], syscall.SIGINT)
	l.ends(0, `^ringrun: worker 0 has left after step \d+$`)
}

// TestPythonCtrlC checks that Ctrl-C runs a script's own handler once, raises no KeyboardInterrupt, and leaves a
// checkpoint.
func TestPythonCtrlC(t *testing.T) {
	s := newTorchStage(t)
	for _, tt := range []struct{ handlers, want string }{
		{"", ""},
		{"SIGTERM", "SIGTERM"},
		{"SIGINT SIGTERM", "SIGINT"},
	} {
		saved := t.TempDir()
		args := []string{"-grace", "2m", "-checkpoint", saved, "-checkpoint-every", "1h", s.python, "testdata/torch/handlers.py"}
		l := s.ringrun(append(args, strings.Fields(tt.handlers)...)...)
		l.until(1, `training`)
		l.signal(syscall.SIGINT)
		output := l.ends(128 + int(syscall.SIGINT))

		if signalsIn(output) != tt.want || strings.Contains(output, "KeyboardInterrupt") || !hasCheckpoint(saved) {
			t.Errorf("handlers for %q: want only %q, and a checkpoint; ringrun said:\n%s", tt.handlers, tt.want, output)
		}
	}
}
