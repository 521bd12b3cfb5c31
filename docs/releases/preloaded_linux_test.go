package releases

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// Importing torch takes most of the time of a short script. So in the merge tier the scripts of stored files are forked from a
// process that has imported it, as those of the Python tests are. The full tier and the manual's programs use the real interpreter.

// servePreloaded prints the path of such a Python, which works until the standard input ends.
const servePreloaded = "import sys, preloaded; print(preloaded.python(), flush=True); sys.stdin.read()"

var preloaded struct {
	once   sync.Once
	python string
	err    error
	// stop is nil unless the server has started.
	stop func()
}

// quickPython returns a Python that has a library, and starts quickly if the tier allows that.
func quickPython(t *testing.T, library string) string {
	t.Helper()
	python := pythonWith(t, library)
	if library != "torch" || isRecording() || ringtest.InTier(ringtest.Full) {
		return python
	}

	preloaded.once.Do(func() { preloaded.python, preloaded.err = startPreloaded(python) })
	if preloaded.err != nil {
		t.Fatal(preloaded.err)
	}
	return preloaded.python
}

func startPreloaded(python string) (string, error) {
	server := exec.Command(python, "-c", servePreloaded)
	server.Dir = "../../elastic/pytorch/tests"
	server.Stderr = os.Stderr
	input, err := server.StdinPipe()
	if err != nil {
		return "", err
	}
	output, err := server.StdoutPipe()
	if err != nil {
		return "", err
	}

	if err := server.Start(); err != nil {
		return "", err
	}
	preloaded.stop = func() {
		input.Close()
		_ = server.Wait() // a test has shown any failure
	}

	path, err := bufio.NewReader(output).ReadString('\n')
	if err != nil {
		return "", fmt.Errorf("the server that imports torch has ended: %w", err)
	}
	return strings.TrimSpace(path), nil
}
