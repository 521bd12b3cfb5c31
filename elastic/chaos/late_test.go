package chaos

import "testing"

func TestTooLate(t *testing.T) {
	const (
		gone  = "127.0.0.1:1: no process listens there: is the address right, and that peer still running?"
		alone = "127.0.0.1:2: it is running but is in no group itself yet: has any peer started a group?"
	)
	for why, want := range map[string]bool{
		"membership: nobody answers at " + gone:                         true,
		`membership: cannot join run "r" at ` + gone + "; " + alone:     true,
		`membership: cannot join run "r" at ` + alone:                   false,
		"elastic: nobody is left that has the state of this run (a, b)": false,
		"": false,
	} {
		if got := TooLate(why); got != want {
			t.Errorf("TooLate(%q) = %v, want %v", why, got, want)
		}
	}
}
