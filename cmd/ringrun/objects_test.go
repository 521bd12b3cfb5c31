package main

import (
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
)

// With -log-format json nothing that a run writes is anything but an object: not
// what its workers print, not the error at the end.
func TestRunInObjects(t *testing.T) {
	parallel(t)
	for _, tt := range []struct {
		args   []string
		status int
		msg    string
		worker bool
	}{
		{[]string{"-n", "2", workerProg(t)}, 0, "view 2: 2 peers", true},
		{[]string{"-n", "1", "no-such-program"}, 1, "no-such-program", false},
	} {
		text := newStage(t).ringrun(append([]string{"-log-format", "json"}, tt.args...)...).ends(tt.status)
		said, line := false, false
		for _, o := range checks.DecodeLines(t, text) {
			msg, _ := o["msg"].(string)
			said = said || strings.Contains(msg, tt.msg)
			_, ok := o["line"].(string)
			line = line || ok && o["stream"] == "stdout"
		}
		if !said || line != tt.worker {
			t.Errorf("%v: %q %v, line of a worker %v:\n%s", tt.args, tt.msg, said, line, text)
		}
	}
}
