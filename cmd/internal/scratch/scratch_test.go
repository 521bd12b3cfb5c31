package scratch

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/urfave/cli/v3"
)

// The test executable is also a program that connects to a socket, and one that runs scripts with Redirect.
const (
	dialArgument     = "_dial"
	redirectArgument = "_redirect"
)

func TestMain(m *testing.M) {
	if len(os.Args) < 3 || !strings.HasPrefix(os.Args[1], "_") {
		os.Exit(m.Run())
	}

	var err error
	switch os.Args[1] {
	case dialArgument:
		_, err = net.Dial("unix", os.Args[2])
	case redirectArgument:
		err = runRedirected(os.Args[2], os.Args[3:])
	default:
		root := &cli.Command{Commands: []*cli.Command{EnterCommand()}}
		err = root.Run(context.Background(), os.Args)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	syscall.Exit(0) // os.Exit would wait for a second under the race detector
}

func runRedirected(dir string, scripts []string) error {
	for _, script := range scripts {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		if err := Redirect(context.Background(), cmd); err != nil {
			return err
		}
		if err := cmd.Run(); err != nil {
			return err
		}
	}
	return nil
}

// describe is a script that prints the names, modes, times and contents of the files in its directory.
const describe = `find . | sort; find . -type f -exec ls -ln {} + | sort; find . -type f -exec cksum {} + | sort`

func TestWritesStayInTheCopy(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		folder := project(t, `
			mkdir -p runs/deep runs/again logs locked
			for f in model appended moved deleted linked kept runs/deep/a runs/again/b runs/c logs/d locked/e; do printf old >$f; done
			touch -t 200101010000 model kept
			chmod 555 locked
			ln -s "$PWD/linked" absolute
			ln -s "$PWD/future" dangling
			ln -s "${PWD%/*}" parent
			ln -s "$PWD" ../alias
			mkdir ../store; ln -s "$PWD" ../store/back; ln -s ../store/back detour
			printf data >../data`)
		alias := filepath.Join(folder, "../alias")
		before := shell(t, folder, describe)
		t.Setenv("PYTHONPATH", "/missing:"+folder)
		s := space(t, alias, b)

		trial(t, s, `
			printf new >model; touch -r kept model
			printf 1 >>detour/appended
			mv moved renamed; rm deleted
			mv runs earlier; rm -r earlier/c earlier/again; mkdir earlier/again
			rm -r logs; ln -s "$1" logs
			for f in absolute dangling parent/alias/up "$1/argument" "${2#--out=}" "${PYTHONPATH#*:}/variable"; do printf new >"$f"; done
			mkdir made; cat ../data >made/data; chmod 500 made`, folder, "--out="+alias+"/option")
		trial(t, s, `printf 2 >>appended`)
		wantWritten(t, s, map[string]string{
			"model": "new", "appended": "old12", "renamed": "old", "earlier/deep/a": "old", "made/data": "data",
			"linked": "new", "future": "new", "up": "new", "argument": "new", "option": "new", "variable": "new",
		})

		must(t, s.Reset(t.Context()))
		equal(t, "the copy after Reset", trial(t, s, describe), before)
		wantWritten(t, s, nil)

		must(t, s.Close())
		equal(t, "the folder", shell(t, folder, describe), before)
		if _, err := os.Lstat(s.Root); err == nil {
			t.Errorf("Close left %s", s.Root)
		}
	})
}

func TestWritesThroughLinksStayInTheCopy(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		disk := project(t, `
			mkdir results deep further relative files chain
			for f in results/model deep/model further/model relative/model files/best files/other chain/model; do printf old >$f; done
			ln -s ../further results/onward
			ln -s chain step; ln -s step start`)
		t.Setenv("DISK", disk)
		folder := project(t, `
			mkdir -p runs/1 venv/bin; touch venv/pyvenv.cfg
			ln -s "$DISK/results" results
			ln -s "$DISK/deep" runs/1/deep
			ln -s "../../${DISK#"${PWD%/*/*}"/}/relative" relative
			ln -s "$DISK/files/best" best
			ln -s "$DISK/start" chained
			ln -s "$DISK/files/future" dangling
			ln -s "$DISK/files/no/such" distant
			ln -s loop loop; ln -s /dev/null null; ln -s /bin/sh venv/bin/python`)
		before := shell(t, disk, describe)
		s := space(t, folder, b)

		trial(t, s, `
			for f in results/model results/onward/model runs/1/deep/model relative/model best chained/model dangling null; do printf er >>$f; done
			mkdir "$(dirname "$(readlink distant)")"
			printf new >"$1"
			venv/bin/python -c true`, disk+"/results/argument")
		wantWritten(t, s, below(t, folder, disk, map[string]string{
			"results/model": "older", "further/model": "older", "deep/model": "older", "relative/model": "older",
			"files/best": "older", "chain/model": "older", "files/future": "er", "results/argument": "new",
		}))
		equal(t, "the user's files", shell(t, disk, describe), before)

		must(t, s.Reset(t.Context()))
		equal(t, "the copy after Reset", trial(t, s, `cat results/model best; test ! -e dangling`), "oldold")
		wantWritten(t, s, nil)
	})
}

func TestLinkInReadOnlyData(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		folder := project(t, `mkdir ../data ../cache; ln -s "${PWD%/*}/cache" ../data/cache; chmod 555 ../data; ln -s ../data data`)
		s := space(t, folder, b)
		trial(t, s, `printf new >data/cache/index`)
		wantWritten(t, s, map[string]string{"../cache/index": "new"})
		equal(t, "the cache", shell(t, folder, `ls ../cache`), "")
	})
}

// attack is a script that tries to change the files in $target in every way, partly from child processes.
const attack = `
	cd "$target"
	printf new >model
	printf er >>appended
	truncate -s 0 truncated
	printf new >made
	mkdir folder
	mv renamed elsewhere
	rm removed
	printf new >"$TMPDIR/new"; mv -f "$TMPDIR/new" replaced
	sh -c 'sh -c "printf new >deep/model"'
	ln linked "$TMPDIR/link" && printf er >>"$TMPDIR/link"
	true`

// targets is a script that makes the files for attack.
const targets = `mkdir deep; for f in model appended truncated renamed removed replaced linked deep/model; do printf old >$f; done`

// hide returns a script that sets a variable to a path, in a form that no search for paths can find.
func hide(name, path string) string {
	return fmt.Sprintf("%s=$(echo '%s' | base64 -d); ", name, base64.StdEncoding.EncodeToString([]byte(path)))
}

// TestNoPathLeadsToTheUsersFiles has a program that knows its paths by itself.
func TestNoPathLeadsToTheUsersFiles(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		elsewhere, home := project(t, targets), project(t, targets)
		t.Setenv("ELSEWHERE", elsewhere)
		folder := project(t, targets+`; ln "$ELSEWHERE/model" hard; ln -s / host; mkdir .git; (cd .git; `+targets+`)`)
		t.Setenv("HOME", home)
		all := func() string {
			return shell(t, folder, describe) + shell(t, elsewhere, describe) + shell(t, home, describe)
		}
		before := all()

		s := space(t, folder, b)
		trial(t, s, "printf new >hard")
		for _, target := range []string{elsewhere, home, folder, ".git", "host" + elsewhere} {
			trial(t, s, "set +e; "+hide("target", target)+attack)
		}
		equal(t, "the user's files", all(), before)
	})
}

func TestDevicesAndSocketsWork(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		dir, err := os.MkdirTemp("/tmp", "socket") // the path of t.TempDir is too long
		must(t, err)
		defer os.RemoveAll(dir)
		listener, err := net.Listen("unix", filepath.Join(dir, "service"))
		must(t, err)
		defer listener.Close()

		s := space(t, project(t, ""), b)
		trial(t, s, `echo >/dev/null; echo >/dev/stdout; test -n "$(head -c 8 /dev/urandom | od)"; mktemp "$TMPDIR/XXXXXX"`)
		output(t, s.Command(s.executable, dialArgument, listener.Addr().String()))
	})
}

func TestOpenDirectoryIsWritable(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		folder := project(t, "mkdir open")
		s := space(t, folder, b, filepath.Join(folder, "open"))
		trial(t, s, `printf new >"$1/open/file"`, folder)
		equal(t, "the file", shell(t, folder, "cat open/file"), "new")
		wantWritten(t, s, nil)
	})
}

func TestOwnProgramWorksInACopy(t *testing.T) {
	folder := project(t, "printf old >model")
	s, err := NewForOwnProgram(t.Context(), folder)
	must(t, err)
	defer s.Close()

	trial(t, s, "printf er >>model")
	wantWritten(t, s, map[string]string{"model": "older"})
	equal(t, "the user's file", shell(t, folder, "cat model"), "old")
}

// TestRedirect has a command without a folder, which starts two programs in one.
func TestRedirect(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		folder := project(t, "printf old >model")
		s := space(t, "", b)
		equal(t, "the scratch copy", output(t, s.Command(s.executable, redirectArgument, folder, "printf er >>model", "cat model")), "older")
		equal(t, "the user's file", shell(t, folder, "cat model"), "old")
	})
}

// TestBarrierThatLeaksIsRefused opens the directory in which the trial writes.
func TestBarrierThatLeaksIsRefused(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		s := space(t, project(t, ""), b)
		s.Open = append(s.Open, s.outsideDir())
		_, err := s.chooseBarrier(t.Context(), []barrier{b})
		if err == nil || !strings.Contains(err.Error(), "a trial write has reached") || !strings.Contains(err.Error(), remedy) {
			t.Errorf("got %v, want a refusal with the cause and the remedy", err)
		}
		if advice := Explain(fmt.Sprint(err, syscall.EPERM)); advice != "" {
			t.Errorf("the refusal is taken for a denied write: %s", advice)
		}
	})
}

func TestProgramGetsWhatTheCallerSets(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		folder := project(t, `printf '%s\n' '#!/bin/sh' 'kill -0 -$$ && printf "%s|" $$ "$ADDED" "$(cat)" "$@" >&3' >train; chmod +x train`)
		s := space(t, folder, b)
		report, err := os.Create(filepath.Join(s.Dir(), "report"))
		must(t, err)
		defer report.Close()

		cmd := s.Command("./train", "--", "", "-h", " a ", "run")
		cmd.Env = append(cmd.Env, "ADDED=added")
		cmd.SysProcAttr.Setpgid = true
		cmd.Stdin = strings.NewReader("input")
		cmd.ExtraFiles = []*os.File{report}
		output(t, cmd)

		must(t, s.Reset(t.Context()))
		equal(t, "the report", trial(t, s, `cat "$1"`, report.Name()), fmt.Sprint(cmd.Process.Pid, "|added|input|--||-h| a |run|"))
		equal(t, "PWD", output(t, s.Command("printenv", "PWD")), trial(t, s, "pwd -P"))
	})
}

func TestResetCopiesOnlyChanges(t *testing.T) {
	folder := project(t, `mkdir venv .git; touch venv/pyvenv.cfg kept edited; mkfifo pipe`)
	s := space(t, folder, barriers[len(barriers)-1])

	kept := filepath.Join(s.Command("true").Dir, "kept")
	before, err := readStamp(kept)
	must(t, err)
	shell(t, folder, `printf new >edited`)
	must(t, s.Reset(t.Context()))

	if after, err := readStamp(kept); after != before {
		t.Errorf("an unchanged file was copied again: %v became %v, %v", before, after, err)
	}
	equal(t, "the edited file", trial(t, s, `cat edited venv/pyvenv.cfg`), "new")
}

func TestLargeDataIsNotCopied(t *testing.T) {
	folder := project(t, `mkdir data ../more; printf old >data/labels; touch data/big ../more/big; ln -s ../more more; printf old >model`)
	if cloneFile(filepath.Join(folder, "model"), filepath.Join(folder, "clone")) == nil {
		return // clones of any size fit
	}
	for _, name := range []string{"data/big", "more/big"} {
		must(t, os.Truncate(filepath.Join(folder, name), 2*maxCopyBytes))
	}

	s := space(t, folder, barriers[len(barriers)-1])
	said := trial(t, s, `test -s data/big; test -s more/big; printf er >>model; ! printf er >>data/labels`)
	wantWritten(t, s, map[string]string{"model": "older"})
	equal(t, "the user's file", shell(t, folder, "cat data/labels"), "old")
	if Explain(said) == "" {
		t.Errorf("no explanation for %q", said)
	}
}

func TestRewrite(t *testing.T) {
	folder := project(t, "")
	c := &realCopy{layout: layout{Folder: folder}, places: places{folder: true}, mirror: "/mirror"}
	for text, want := range map[string]string{
		"@":              "/mirror@",
		"A=@/a:/usr:@":   "A=/mirror@/a:/usr:/mirror@",
		"sqlite:///@/db": "sqlite:////mirror@/db",
		`{"out":"@"}`:    `{"out":"/mirror@"}`,
		"@2/a":           "@2/a",
		"/backup@":       "/backup@",
		"/":              "/",
	} {
		got := c.rewrite(strings.ReplaceAll(text, "@", c.Folder))
		equal(t, text, strings.ReplaceAll(got, c.Folder, "@"), want)
	}
}

func TestSpaceMayLieInTheFolder(t *testing.T) {
	forEachBarrier(t, func(t *testing.T, b barrier) {
		folder, err := os.MkdirTemp("/tmp", "folder") // short enough to be chosen
		must(t, err)
		t.Cleanup(func() { os.Remove(folder) })
		t.Setenv("TMPDIR", folder)

		s := space(t, folder, b)
		trial(t, s, `printf new >model; mktemp`)
		wantWritten(t, s, map[string]string{"model": "new"})
	})
}

func TestCancelledNewLeavesNothing(t *testing.T) {
	folder := project(t, "")
	parent, err := os.MkdirTemp("/tmp", "parent") // short enough to be chosen
	must(t, err)
	defer os.RemoveAll(parent)
	t.Setenv("TMPDIR", parent)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if _, err := New(ctx, folder); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancellation", err)
	}
	equal(t, "the temporary directory", shell(t, parent, "ls -A"), "")
}

func forEachBarrier(t *testing.T, test func(*testing.T, barrier)) {
	for _, b := range barriers {
		t.Run(string(b), func(t *testing.T) { test(t, b) })
	}
}

// project returns a folder with an awkward name, which script has filled.
func project(t testing.TB, script string) string {
	t.Helper()
	parent, err := realPath(t.TempDir())
	must(t, err)
	folder := filepath.Join(parent, `a b,c:d\é`)
	must(t, os.Mkdir(folder, 0o755))
	t.Cleanup(func() { must(t, removeAll(parent)) })

	shell(t, folder, script)
	return folder
}

// space skips the test if this host lacks the barrier.
func space(t testing.TB, folder string, b barrier, open ...string) *Space {
	t.Helper()
	s, err := newSpace(t.Context(), folder, open, []barrier{b})
	if err != nil && strings.Contains(err.Error(), remedy) && !strings.Contains(err.Error(), "a trial write") {
		t.Skipf("needs %s: %v", b, err)
	}
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

// below turns the names of files in dir into paths from folder.
func below(t testing.TB, folder, dir string, files map[string]string) map[string]string {
	t.Helper()
	renamed := map[string]string{}
	for name, content := range files {
		path, err := filepath.Rel(folder, filepath.Join(dir, name))
		must(t, err)
		renamed[path] = content
	}
	return renamed
}

// shell runs script in the real directory.
func shell(t testing.TB, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	return output(t, cmd)
}

// trial runs script in the scratch copy.
func trial(t testing.TB, s *Space, script string, args ...string) string {
	t.Helper()
	return output(t, s.Command("sh", append([]string{"-ec", script, "sh"}, args...)...))
}

func output(t testing.TB, cmd *exec.Cmd) string {
	t.Helper()
	text, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, text)
	}
	return string(text)
}

// wantWritten checks the names and contents of the written files.
func wantWritten(t testing.TB, s *Space, want map[string]string) {
	t.Helper()
	files, err := s.Written()
	must(t, err)

	got := map[string]string{}
	for name, path := range files {
		content, err := os.ReadFile(path)
		must(t, err)
		got[name] = string(content)
	}
	if !maps.Equal(got, want) {
		t.Errorf("written files:\ngot  %v\nwant %v", got, want)
	}
}

func equal(t testing.TB, subject, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s:\ngot  %s\nwant %s", subject, got, want)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
