package console

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// Helpers that all commands share: formatting of lists, counts, sizes and durations for messages, and the
// error types that decide ringrun's exit status.

const (
	MostNamed = 8 // names or ranges that a line has room for
	someNamed = 3 // names that are shown of a longer list
)

// Few fits any number of names into a line: "p3, p5-p9", or "3, 5, 17 and 25 others". Consecutive numbers
// are shown as a range.
func Few(names []string) string {
	type span struct {
		text  string
		names int
	}
	var spans []span
	for i := 0; i < len(names); {
		n := 1
		for head, from, ok := numbered(names[i]); ok && i+n < len(names); n++ {
			if h, next, is := numbered(names[i+n]); !is || h != head || next != from+n {
				break
			}
		}
		if n < 3 {
			n = 1
		}
		s := span{names[i], n}
		if n > 1 {
			s.text += "-" + names[i+n-1]
		}
		spans = append(spans, s)
		i += n
	}
	var said []string
	left := len(names)
	for _, s := range spans {
		if len(spans) > MostNamed && len(said) == someNamed {
			return fmt.Sprintf("%s and %d others", strings.Join(said, ", "), left)
		}
		said = append(said, s.text)
		left -= s.names
	}
	return strings.Join(said, ", ")
}

// numbered splits a name such as p12 into prefix and number. It fails if the prefix has digits, as in p12-07.
func numbered(name string) (head string, number int, ok bool) {
	head = strings.TrimRight(name, "0123456789")
	number, err := strconv.Atoi(name[len(head):])
	return head, number, err == nil && !strings.ContainsAny(head, "0123456789")
}

// Workers returns "worker 3", or "workers 3, 5-9".
func Workers(all []int) string {
	if len(all) == 1 {
		return "worker " + strconv.Itoa(all[0])
	}
	names := make([]string, len(all))
	for i, n := range all {
		names[i] = strconv.Itoa(n)
	}
	return "workers " + Few(names)
}

// Count returns "1 peer" or "3 peers".
func Count(n int, noun string) string { return fmt.Sprintf("%d %s%s", n, noun, Either(n, "", "s")) }

// Either returns one if n is 1, and otherwise more.
func Either(n int, one, more string) string {
	if n == 1 {
		return one
	}
	return more
}

// Cut shortens text to at most most characters, ending it with "…".
func Cut(text string, most int) string {
	if r := []rune(text); len(r) > most {
		return string(r[:most-1]) + "…"
	}
	return text
}

// Size formats a number of bytes as event.Size does, except that a number below 100 kB stays exact.
func Size(n int64) string {
	if n < 1e5 {
		return fmt.Sprintf("%d bytes", n)
	}
	return event.Size(uint64(n))
}

// Round rounds a duration for display: to 0.1 s, or from 10 s on to 1 s.
func Round(d time.Duration) time.Duration {
	if d >= 10*time.Second {
		return d.Round(time.Second)
	}
	return d.Round(100 * time.Millisecond)
}

// A UsageError is a mistake on the command line.
type UsageError struct{ err error }

func (e UsageError) Error() string { return e.err.Error() }

func (e UsageError) Unwrap() error { return e.err }

// Usagef formats a UsageError.
func Usagef(format string, args ...any) error { return UsageError{fmt.Errorf(format, args...)} }

// An ExitStatus is an error that makes ringrun exit with that status, without a message.
type ExitStatus int

func (s ExitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

// ExitCode prints the error that ends ringrun, if there is anything to print, and returns the exit status.
func ExitCode(err error) int {
	var said ExitStatus
	if err == nil || errors.As(err, &said) {
		return int(said)
	}
	text, status := explain(err)
	fmt.Fprintf(os.Stderr, "ringrun: %s\n", text)
	return status
}

// explain returns the message and the exit status for an error: 2 for a UsageError, else 1.
func explain(err error) (text string, status int) {
	if text = withoutTickets(err.Error()); errors.As(err, new(UsageError)) {
		return text + " (see ringrun -h)", 2
	}
	return text, 1
}

// withoutTickets shortens the tickets that a message quotes from a wrong place. Messages end up in logs and bug reports.
func withoutTickets(text string) string {
	return membership.RedactTickets(text)
}

// PrintJSON prints one indented object, for -json.
func PrintJSON(w io.Writer, v any) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}
