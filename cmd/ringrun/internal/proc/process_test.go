package proc

import (
	"strings"
	"testing"
)

func TestParseEnv(t *testing.T) {
	lookup := func(name string) (string, bool) { return "here", name != "UNSET" }
	for arg, want := range map[string]string{
		"A": "A=here", "A,B": "A=here B=here", "A=": "A=", "A=b=c,d": "A=b=c,d",
		"UNSET":        "-env UNSET: it is not set here: export it, or give its value, UNSET=VALUE",
		"1A=x":         "-env 1A: expected NAME or NAME=VALUE",
		"RINGRUN_X=1":  "-env RINGRUN_X: ringrun sets the RINGRUN_ variables of workers itself: this command has no option for it, so leave it out",
		"RINGRUN_HOST": "RINGRUN_HOST=here",
	} {
		env, err := ParseEnv([]string{arg}, nil, lookup)
		got := strings.Join(env, " ")
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("-env %s: %s; want %s", arg, got, want)
		}
	}
}
