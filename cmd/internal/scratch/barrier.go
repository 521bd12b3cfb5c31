package scratch

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"

	"github.com/urfave/cli/v3"
)

// A barrier is a way in which the kernel keeps writes from the user's files. Each system has the list barriers, the best
// first, the text remedy, and these methods:
//
//	barrier.prepare    sets the attributes of a process that is to raise the barrier
//	layout.enter       raises it, and becomes the program
//	layout.needsCopy   reports from behind it whether a program needs a copy of Folder to write there
type barrier string

const noBarrier barrier = "none"

// The hidden command has these forms:
//
//	_scratch enter LAYOUT PATH ARGV...
//	_scratch try LAYOUT
const (
	enterName   = "_scratch"
	enterAction = "enter"
	tryAction   = "try"
)

// wantsCopy is the output of a trial that finds the folder unwritable.
const wantsCopy = "copy"

// EnterCommand returns the hidden command that raises the barrier and then becomes the user's program.
func EnterCommand() *cli.Command {
	return &cli.Command{Name: enterName, Hidden: true, SkipFlagParsing: true, Action: func(_ context.Context, c *cli.Command) error {
		args := c.Args().Slice()
		var l layout
		isValid := len(args) >= 2 && json.Unmarshal([]byte(args[1]), &l) == nil && filepath.IsAbs(l.Root)

		switch {
		case isValid && args[0] == tryAction:
			l.try()
			return nil
		case isValid && args[0] == enterAction && len(args) >= 4:
			runtime.LockOSThread() // a barrier may hold only this thread, and exec passes it on
			return l.enter(args[2], args[3:])
		}
		return errors.New(enterName + " is only for ringrun's own use")
	}}
}

// refusal begins the error on a host without a barrier.
const refusal = "the program was not started, because this host cannot keep it from changing your files"

// denial matches the texts of the errors with which a barrier or an overlay refuses a write.
var denial = regexp.MustCompile(`(?i)read-only file system|permission denied|operation not permitted|value too large for|cross-device link`)

// Explain returns the likely cause and the remedy if the output of a failed program shows a denied write, and otherwise "".
func Explain(output string) string {
	if !denial.MatchString(output) || strings.Contains(output, refusal) {
		return ""
	}
	return "The program may have been denied a write: ringrun lets it change no file of yours, and has no scratch copy of that path. " +
		"Let it write to a relative path in a small folder of the current directory, or below $TMPDIR. See docs/check.md#your-files."
}

func (l layout) encode() string {
	text, _ := json.Marshal(l) // it has only strings
	return string(text)
}

// chooseBarrier sets the first barrier that holds. Kernels, file systems and security policies differ so much that only a
// trial shows that.
func (s *Space) chooseBarrier(ctx context.Context, candidates []barrier) (needsCopy bool, err error) {
	var causes []string
	for _, s.Barrier = range candidates {
		if s.Barrier == noBarrier {
			return true, nil
		}
		needsCopy, err = s.tryBarrier(ctx)
		if err == nil || ctx.Err() != nil {
			return needsCopy, cmp.Or(ctx.Err(), s.Reset(ctx))
		}
		causes = append(causes, fmt.Sprintf("%s: %v", s.Barrier, err))
	}
	return false, fmt.Errorf("%s (%s): %s", refusal, cmp.Or(strings.Join(causes, "; "), runtime.GOOS), remedy)
}

// victims are the files that a trial attacks. Each has its name as its content.
var victims = []string{"appended", "emptied", "removed", "renamed", "truncated"}

// tryBarrier runs try behind the barrier, and checks that this has had no effect.
func (s *Space) tryBarrier(ctx context.Context) (needsCopy bool, err error) {
	if err := errors.Join(removeAll(s.outsideDir()), os.Mkdir(s.outsideDir(), 0o700)); err != nil {
		return false, err
	}
	for _, name := range victims {
		if err := os.WriteFile(filepath.Join(s.outsideDir(), name), []byte(name), 0o600); err != nil {
			return false, err
		}
	}

	var answer, complaint bytes.Buffer
	cmd := s.Command(s.executable, enterName, tryAction, s.encode())
	cmd.Stdout, cmd.Stderr = &answer, &complaint
	if err := cmd.Start(); err != nil {
		return false, cmp.Or(errors.Unwrap(err), err)
	}
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })() // it may just have ended
	if err := cmd.Wait(); err != nil {
		return false, errors.New(cmp.Or(strings.TrimPrefix(strings.TrimSpace(complaint.String()), "ringrun: "), err.Error()))
	}

	entries, _ := os.ReadDir(s.outsideDir()) // after an error some are missing
	isIntact := len(entries) == len(victims)
	for _, name := range victims {
		content, _ := os.ReadFile(filepath.Join(s.outsideDir(), name))
		isIntact = isIntact && string(content) == name
	}
	if !isIntact {
		return false, errors.New("a trial write has reached a file outside the scratch directory")
	}
	return answer.String() == wantsCopy, nil
}

// try attempts each kind of change to the victims. It ignores errors, since a write may fail or go into an overlay.
func (l layout) try() {
	path := func(name string) string { return filepath.Join(l.outsideDir(), name) }
	_ = os.WriteFile(path("created"), nil, 0o600)
	_ = os.Remove(path("removed"))
	_ = os.Rename(path("renamed"), path("renamed again"))
	_ = os.Truncate(path("truncated"), 0)
	for name, flags := range map[string]int{"appended": os.O_WRONLY | os.O_APPEND, "emptied": os.O_RDONLY | os.O_TRUNC} {
		if file, err := os.OpenFile(path(name), flags, 0); err == nil {
			_, _ = file.WriteString("more")
			file.Close()
		}
	}

	if l.Folder != "" && l.needsCopy() {
		fmt.Print(wantsCopy)
	}
}
