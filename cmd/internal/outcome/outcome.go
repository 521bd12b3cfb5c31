// Package outcome writes and parses a worker's last line of output: "summary " and a JSON object. When
// ringrun's output is a terminal, the object has an extra field "text", which ringrun shows instead.
package outcome

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// TerminalEnv names the variable that ringrun sets for its workers when its output is a terminal.
const TerminalEnv = "RINGRUN_TERMINAL"

const prefix = "summary "

// Print writes the summary line for s. If w is itself a terminal, it writes s.String() instead. If
// TerminalEnv is set, it adds s.String() as the field "text", which ringrun prints once for all workers.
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

// Text returns the field "text" of a summary line. It returns false for other lines, and if the field is empty.
func Text(line []byte) (string, bool) {
	object, ok := bytes.CutPrefix(line, []byte(prefix))
	if !ok {
		return "", false
	}
	var s struct{ Text string }
	err := json.Unmarshal(object, &s)
	return s.Text, err == nil && s.Text != ""
}
