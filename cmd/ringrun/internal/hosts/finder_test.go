package hosts

import (
	"errors"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

func TestEndlessScriptIsRefusedForItsSize(t *testing.T) {
	guard, err := proc.StartGuard()
	if err != nil {
		t.Fatal(err)
	}
	defer guard.Close()

	for _, script := range []string{"yes alpha:2", "yes alpha:2 | cat", "head -c 1048577 /dev/zero"} {
		if _, err := (&Finder{Script: script, Guard: guard}).ask(t.Context()); !errors.Is(err, errLongAnswer) {
			t.Errorf("%s: error %v, want %v", script, err, errLongAnswer)
		}
	}
}
