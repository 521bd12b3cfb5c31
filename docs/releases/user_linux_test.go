package releases

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// A user has a home folder, and runs programs in the folder "project" below it.
type user struct {
	*testing.T
	home string
}

func newUser(t *testing.T) user {
	u := user{T: t, home: t.TempDir()}
	if err := os.Mkdir(u.path("."), 0o700); err != nil {
		t.Fatal(err)
	}
	return u
}

// path returns the path of a file of the project.
func (u user) path(name string) string { return filepath.Join(u.home, "project", name) }

// patience is the time after which a command counts as hanging.
const patience = 5 * time.Minute

// try runs a program, and returns its output. Each of args may be several arguments, with spaces between them.
func (u user) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(u.Context(), patience)
	defer cancel()

	var words []string
	for _, arg := range args {
		if filepath.IsAbs(arg) {
			words = append(words, arg)
		} else {
			words = append(words, strings.Fields(arg)...)
		}
	}

	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Dir = u.path(".")
	cmd.Env = append(os.Environ(), "HOME="+u.home, "XDG_STATE_HOME=", "XDG_CACHE_HOME=", "XDG_RUNTIME_DIR=", "OMP_NUM_THREADS=1")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run is try for a program that must succeed.
func (u user) run(args ...string) string {
	u.Helper()
	out, err := u.try(args...)
	if err != nil {
		u.Fatalf("%.500s: %v\n%.5000s", strings.Join(args, " "), err, out)
	}
	return out
}

// refused is try for a program that must fail.
func (u user) refused(args ...string) string {
	u.Helper()
	out, err := u.try(args...)
	if err == nil {
		u.Fatalf("%.500s has not failed:\n%.5000s", strings.Join(args, " "), out)
	}
	return out
}

func (u user) ringrun() string { return program(u.T, "cmd/ringrun") }

func (u user) write(name, text string) {
	u.Helper()
	if err := os.WriteFile(u.path(name), []byte(text), 0o600); err != nil {
		u.Fatal(err)
	}
}

// last returns the first group of the last match of a pattern in an output.
func (u user) last(output, pattern string) string {
	u.Helper()
	matches := regexp.MustCompile(pattern).FindAllStringSubmatch(output, -1)
	if matches == nil {
		u.Fatalf("no match of %s in the output:\n%.5000s", pattern, output)
	}
	return matches[len(matches)-1][1]
}

// expect checks that an output has some words. A release that is recorded may have had others.
func (u user) expect(output, words string) {
	u.Helper()
	if !isRecording() && !strings.Contains(output, words) {
		u.Errorf("no %q in the output:\n%.5000s", words, output)
	}
}
