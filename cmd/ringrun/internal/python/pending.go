package python

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"
)

// PendingEnv is the variable of a worker that was started before the founder listened. It names a file that will have
// the worker's remaining variables, separated by zero bytes, or nothing if there will be no run.
const PendingEnv = "RINGRUN_PENDING"

// pendingCheck is the time between two looks for that file.
const pendingCheck = 10 * time.Millisecond

// awaitFounder completes the environment of such a worker. The launcher bounds the wait.
func awaitFounder() error {
	file := os.Getenv(PendingEnv)
	if file == "" {
		return nil
	}

	text, err := os.ReadFile(file)
	for errors.Is(err, fs.ErrNotExist) {
		time.Sleep(pendingCheck)
		text, err = os.ReadFile(file)
	}
	if err != nil {
		return fmt.Errorf("the address of worker 0, which starts the group: %w", err)
	}
	if len(text) == 0 {
		return errors.New("worker 0 has ended without calling replica.batches, so there is no run: call it on all workers")
	}

	for variable := range strings.SplitSeq(string(text), "\x00") {
		name, value, _ := strings.Cut(variable, "=")
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return nil
}
