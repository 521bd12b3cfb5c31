package cmdline

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// program is a launcher with one command; it notes what it was called with.
func program(ran *[]string) *cli.Command {
	first := 1
	action := func(_ context.Context, c *cli.Command) error {
		*ran = append([]string{c.Name, c.Duration("wait").String(), c.String("name")}, c.Args().Slice()...)
		return nil
	}
	c := &cli.Command{
		Name: "run", StopOnNthArg: &first, HideHelpCommand: true, Action: action,
		ExitErrHandler: func(context.Context, *cli.Command, error) {},
		Flags: Flags(settings.Table{
			{At: new(int), Flag: "n np"}, {At: new(int), Flag: "min-n"}, {At: new(bool), Flag: "quiet"},
			{At: new(string), Flag: "name"}, {At: new(time.Duration), Flag: "wait", Default: "1m"}, {At: new(float64), Flag: "share"},
		}),
		Commands: []*cli.Command{{Name: "plan", Action: action, Flags: Flags(settings.Table{{At: new(int), Flag: "n"}, {At: new(time.Duration), Flag: "wait"}})}},
	}
	for _, c := range append(c.Commands, c) {
		c.OnUsageError = func(_ context.Context, c *cli.Command, err error, _ bool) error {
			return Mistake(c, err, map[string]string{"bind-to": "leave it out"}, "-%s %s: %s")
		}
	}
	return c
}

func TestRespell(t *testing.T) {
	for args, want := range map[string]string{
		"-n4 prog -n4 –n 4":             "-n 4 prog -n4 –n 4", // what follows a program is its own
		"–n 4 prog":                     "-n 4 prog",
		"—np=4 prog":                    "-np=4 prog",
		"--min_n 2 -quiet prog --min_n": "-min-n 2 -quiet prog --min_n",
		"-name –x prog":                 "-name –x prog",
		"-name plan plan -n4 x -n5":     "-name plan plan -n 4 x -n 5",
		"-- -n4":                        "-- -n4",
		"-n -4 prog":                    "-n -4 prog",
		"–nope 4":                       "--nope 4",
		"-quiet4 -4 -":                  "-quiet4 -4 -",
		"-n":                            "-n",
	} {
		if got := Respell(program(nil), strings.Fields(args)); !slices.Equal(got, strings.Fields(want)) {
			t.Errorf("%s becomes %s, want %s", args, got, want)
		}
	}
}

func TestOptionsAsTyped(t *testing.T) {
	for _, tt := range []struct {
		args []string
		want string // what ran, or the error
	}{
		{[]string{"-wait", "2 min", "prog", "-x"}, "run 2m0s  prog -x"},
		{[]string{"prog"}, "run 1m0s  prog"},
		{[]string{"plan", "-wait", "90 sec"}, "plan 1m30s "},
		{[]string{"-wait", "90", "prog"}, `-wait: "90" has no unit: write 90s for seconds or 90m for minutes`},
		{[]string{"-n", "four", "prog"}, `-n: "four" is not a whole number`},
		{[]string{"-share", "0,5", "prog"}, `-share: "0,5" has a comma`},
		{[]string{"-nmae", "x", "prog"}, "flag provided but not defined: -nmae; did you mean -name?"},
		{[]string{"-bind_to", "core", "prog"}, "there is no option -bind_to: leave it out"},
		{[]string{"-n"}, "flag needs an argument: -n"},
	} {
		var ran []string
		c := program(&ran)
		err := c.Run(t.Context(), append([]string{"run"}, Respell(c, tt.args)...))
		if got := strings.Join(ran, " "); err == nil && got != tt.want || err != nil && !strings.HasPrefix(err.Error(), tt.want) {
			t.Errorf("%q: %q, %v; want %s", tt.args, got, err, tt.want)
		}
	}
}

func TestNearest(t *testing.T) {
	names := []string{"status", "stop", "stacks", "top", "ticket", "man", "ui"}
	for word, want := range map[string]string{
		"statsu": "status", "stats": "status", "stp": "stop", "tikcet": "ticket", "status": "status", "mnist": "", "u": "", "x": "", "train": "", "./stop": "stop",
	} {
		if got := Nearest(word, names); got != want {
			t.Errorf("%s: %q, want %q", word, got, want)
		}
	}
}
