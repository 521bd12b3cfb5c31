package help

import (
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/settings"
)

func TestPage(t *testing.T) {
	p := Page{
		Name: "tool", Args: "FILE…", Summary: "do something with files",
		Description: "This paragraph has\nits line ends in odd places, and is longer than one line of help may be.\n\n  kept   as it is",
		Options: settings.Table{
			{At: new(bool), Flag: "json", Help: "print JSON"},
			{At: new(time.Duration), Flag: "wait w", Default: "1s", Min: "10ms", Topic: "Times", Help: "how long to wait for a file that is not there yet"},
			{At: new(int), Flag: "n", Min: "1", Help: "how many (default: all)"},
			{At: new(string), Flag: "on-conflict", Words: []string{"keep", "replace"}, Topic: "Times", Help: "one of `WORDS`"},
		},
		Commands: []Page{{Name: "tool list", Summary: "list the files"}},
		Notes:    "That is all.",
	}
	const want = `tool: do something with files

  tool [options] FILE…

This paragraph has its line ends in odd places, and is longer than one line of
help may be.

  kept   as it is

Options:
  -json                print JSON
  -n N                 how many (default: all; at least 1)

Times:
  -wait TIME           how long to wait for a file that is not there yet (at
                       least 10ms; default: 1s; also -w)
  -on-conflict keep|replace
                       one of keep, replace

Commands:
  list                 list the files

That is all.
`
	if got := p.String(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
