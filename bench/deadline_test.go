package bench

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestRivalThatDoesNotExitIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		began := time.Now()
		fmt.Fprint(newWatchedOutput(2, time.Minute, cancel), "{}\n{}\n")

		<-ctx.Done()
		if waited := time.Since(began); waited != exitTime {
			t.Errorf("stopped after %v, want %v", waited, exitTime)
		}
	})
}

// A rival is waited for as long as it has results, but not for its warnings.
func TestRivalWithoutResultsIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		out := newWatchedOutput(4, time.Minute, cancel)
		for _, line := range []string{"{}", "{}", "{}", "retrying"} {
			if ctx.Err() != nil {
				t.Fatalf("stopped before %q", line)
			}
			fmt.Fprintln(out, line)
			time.Sleep(40 * time.Second)
		}
		if err := context.Cause(ctx); !errors.Is(err, ErrDeadline) {
			t.Errorf("got %v, want ErrDeadline", err)
		}
	})
}
