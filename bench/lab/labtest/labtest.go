// Package labtest runs a test on a simulated host, so that it can listen on all addresses without being reachable
// from the real network.
//
// This package serves ringrun itself. Training programs do not need to import it.
package labtest

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/slow"
)

// stageVariable tells a test binary why it was started again.
const stageVariable = "LABTEST_STAGE"

// The values of stageVariable.
const (
	needsPrivileges = "privileges"
	onHost          = "host"
)

// OnHost reports whether this process has a network of its own, with loopback and one other address. If not, it runs
// the top-level test t again in such a process, and passes on the result. The test then only has to return:
//
//	if !labtest.OnHost(t) {
//		return
//	}
//
// It skips the test where network namespaces cannot be made.
func OnHost(t *testing.T) bool {
	t.Helper()
	stage := os.Getenv(stageVariable)
	if stage == onHost {
		return true
	}
	if stage == needsPrivileges {
		if status, ran := lab.Enter(); ran {
			os.Exit(status)
		}
	}

	err := lab.Possible()
	switch {
	case err == nil:
		rerun(t, onHost, NewHost(t).Do)
	case stage == needsPrivileges:
		t.Skip(err)
	default:
		rerun(t, needsPrivileges, func(start func() error) error { return start() })
	}
	return false
}

// NewHost returns a host that is alone in its network, until the test ends. It skips the test if this process cannot
// make one.
func NewHost(t testing.TB) *lab.Host {
	t.Helper()
	if err := lab.Possible(); err != nil {
		t.Skip(err)
	}

	world := lab.New()
	t.Cleanup(world.Close)

	host, err := world.Internet.Site(lab.Gate{}, slow.Line{}).Host()
	if err != nil {
		t.Fatal(err)
	}
	return host
}

// rerun runs the test in a new process, which it starts through within.
func rerun(t *testing.T, stage string, within func(start func() error) error) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	var output strings.Builder
	cmd := exec.CommandContext(t.Context(), self, "-test.v", "-test.timeout=5m", "-test.run=^"+regexp.QuoteMeta(t.Name())+"$")
	cmd.Env = append(os.Environ(), stageVariable+"="+stage)
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := within(cmd.Start); err != nil {
		t.Fatal(err)
	}

	// The status is 0 also if the test was skipped, or has not run.
	err = cmd.Wait()
	switch text := output.String(); {
	case err == nil && strings.Contains(text, "\n--- SKIP: "+t.Name()+" "):
		t.Skip(text)
	case err != nil || !strings.Contains(text, "\n--- PASS: "+t.Name()+" "):
		t.Errorf("on a host of its own: %v\n%s", err, text)
	}
}
