// Package outcome writes and reads the summary, the last line of a worker. It is a JSON object for
// programs, with a few words for people in it if ringrun shows the output on a terminal.
package outcome

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// TerminalEnv names the variable that ringrun sets where people read what its workers print.
const TerminalEnv = "RINGRUN_TERMINAL"

const prefix = "summary "

// Print writes the line. On a terminal people get s.String() instead: from ringrun at the end, once for
// all workers; from a program that runs alone, at once.
func Print(w io.Writer, s fmt.Stringer) error {
	if f, ok := w.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		_, err := fmt.Fprintf(w, "done: %s\n", s)
		return err
	}
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	if os.Getenv(TerminalEnv) != "" {
		text, err := json.Marshal(s.String())
		if err != nil {
			return err
		}
		b = fmt.Appendf(bytes.TrimSuffix(b, []byte("}")), `,"text":%s}`, text)
	}
	_, err = fmt.Fprintf(w, "%s%s\n", prefix, b)
	return err
}

// Text returns what a line says to people. It is false for all other lines, and for summaries that
// say nothing to them.
func Text(line []byte) (string, bool) {
	object, ok := bytes.CutPrefix(line, []byte(prefix))
	if !ok {
		return "", false
	}
	var s struct{ Text string }
	err := json.Unmarshal(object, &s)
	return s.Text, err == nil && s.Text != ""
}
