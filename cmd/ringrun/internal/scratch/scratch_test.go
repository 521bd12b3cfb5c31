package scratch

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/urfave/cli/v3"
)

func TestMain(m *testing.M) {
	if len(os.Args) < 2 || os.Args[1] != enterName {
		os.Exit(m.Run())
	}

	root := &cli.Command{Commands: []*cli.Command{EnterCommand()}}
	if err := root.Run(context.Background(), os.Args); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	syscall.Exit(0) // os.Exit would wait for a second under the race detector
}

// describe is a script that prints the names, modes, times and contents of the files in its directory.
const describe = `find . | sort; find . -type f -exec ls -ln {} + | sort; find . -type f -exec cksum {} + | sort`

func TestWritesStayInTheCopy(t *testing.T) {
	forBothMethods(t, func(t *testing.T, open opener) {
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
		s := space(t, alias, open)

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
		if _, err := os.Lstat(s.root); err == nil {
			t.Errorf("Close left %s", s.root)
		}
	})
}

func TestWritesThroughLinksStayInTheCopy(t *testing.T) {
	forBothMethods(t, func(t *testing.T, open opener) {
		disk := project(t, `
			mkdir results deep further relative files chain library
			for f in results/model deep/model further/model relative/model files/best files/other chain/model library/model; do printf old >$f; done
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
		s, err := newSpace(t.Context(), folder, open, filepath.Join(disk, "library"))
		must(t, err)
		defer s.Close()

		trial(t, s, `
			for f in results/model results/onward/model runs/1/deep/model relative/model best chained/model dangling null; do printf er >>$f; done
			mkdir "$(dirname "$(readlink distant)")"
			printf new >"$1"; printf new >"$2"
			venv/bin/python -c true`, disk+"/results/argument", disk+"/library/model")
		library, err := filepath.Rel(folder, disk+"/library/model")
		must(t, err)
		wantWritten(t, s, map[string]string{
			"results/model": "older", "results/onward/model": "older", "runs/1/deep/model": "older", "relative/model": "older",
			"best": "older", "chained/model": "older", "dangling": "er", "results/argument": "new", library: "new",
		})
		equal(t, "the user's files", shell(t, disk, describe), before)

		must(t, s.Reset(t.Context()))
		equal(t, "the copy after Reset", trial(t, s, `cat results/model best; test ! -e dangling`), "oldold")
		wantWritten(t, s, nil)
	})
}

func TestLinkInReadOnlyData(t *testing.T) {
	forBothMethods(t, func(t *testing.T, open opener) {
		folder := project(t, `mkdir ../data ../cache; ln -s "${PWD%/*}/cache" ../data/cache; chmod 555 ../data; ln -s ../data data`)
		s := space(t, folder, open)
		trial(t, s, `printf new >data/cache/index`)
		wantWritten(t, s, map[string]string{"data/cache/index": "new"})
		equal(t, "the cache", shell(t, folder, `ls ../cache`), "")
	})
}

func TestLinkToEverythingIsRefused(t *testing.T) {
	_, err := New(t.Context(), project(t, `ln -s / host`))
	if err == nil || !strings.Contains(err.Error(), "host leads to /") {
		t.Errorf("got %v, want a refusal that names the link", err)
	}
}

func TestProgramGetsWhatTheCallerSets(t *testing.T) {
	forBothMethods(t, func(t *testing.T, open opener) {
		folder := project(t, `printf '%s\n' '#!/bin/sh' 'kill -0 -$$ && printf "%s|" $$ "$ADDED" "$(cat)" "$@" >&3' >train; chmod +x train`)
		s := space(t, folder, open)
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
	s := space(t, folder, openCopy)

	kept := filepath.Join(s.Command("true").Dir, "kept")
	before, err := readStamp(kept)
	must(t, err)
	shell(t, folder, `printf new >edited`)
	must(t, s.Reset(t.Context()))

	if after, err := readStamp(kept); after != before {
		t.Errorf("an unchanged file was copied again: %v became %v, %v", before, after, err)
	}
	equal(t, "the edited file", trial(t, s, `cat edited venv/pyvenv.cfg`), "new")
	if notes := fmt.Sprint(s.Notes()); !strings.Contains(notes, ".git, venv") {
		t.Errorf("the notes do not name the linked directories: %s", notes)
	}
}

func TestLargeDataIsNotCopied(t *testing.T) {
	folder := project(t, `mkdir data; touch data/big data/other; echo pass >train.py`)
	must(t, os.Truncate(filepath.Join(folder, "data/big"), 2*maxCopyBytes))
	clonable := cloneFile(filepath.Join(folder, "train.py"), filepath.Join(folder, "clone")) == nil

	s, err := newSpace(t.Context(), folder, openCopy)
	if err == nil {
		defer s.Close()
	}
	if clonable {
		must(t, err)
	} else if !errors.Is(err, errTooLarge) || !strings.Contains(err.Error(), "entry is data,") {
		t.Errorf("got %v, want a refusal that names data", err)
	}

	shell(t, folder, `mv data ..; ln -s ../data data`)
	if !clonable {
		_, err := newSpace(t.Context(), folder, openCopy)
		if !errors.Is(err, errTooLarge) || !strings.Contains(err.Error(), "data, which leads to /") {
			t.Errorf("got %v, want a refusal that names the link", err)
		}
	}

	shell(t, folder, `chmod -R a-w ../data`)
	trial(t, space(t, folder, openCopy), `test -s data/big`)
}

func TestRewrite(t *testing.T) {
	folder := project(t, "")
	c := &realCopy{layout: layout{folder: folder, places: places{folder: {}}}, mirror: "/mirror"}
	for text, want := range map[string]string{
		"@":              "/mirror@",
		"A=@/a:/usr:@":   "A=/mirror@/a:/usr:/mirror@",
		"sqlite:///@/db": "sqlite:////mirror@/db",
		`{"out":"@"}`:    `{"out":"/mirror@"}`,
		"@2/a":           "@2/a",
		"/backup@":       "/backup@",
		"/":              "/",
	} {
		got := c.rewrite(strings.ReplaceAll(text, "@", c.folder))
		equal(t, text, strings.ReplaceAll(got, c.folder, "@"), want)
	}
}

func TestSpaceLiesOutsideTheFolder(t *testing.T) {
	folder := space(t, project(t, ""), chooseMethod).Dir() // short enough to be chosen
	t.Setenv("TMPDIR", folder)
	if dir := space(t, folder, chooseMethod).Dir(); contains(folder, dir) {
		t.Errorf("%s is inside the folder", dir)
	}
}

func TestCancelledNewLeavesNothing(t *testing.T) {
	folder := project(t, "")
	parent := space(t, folder, chooseMethod).Dir()
	t.Setenv("TMPDIR", parent)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if _, err := New(ctx, folder); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancellation", err)
	}
	equal(t, "the temporary directory", shell(t, parent, "ls -A"), "")
}

func forBothMethods(t *testing.T, test func(*testing.T, opener)) {
	t.Run("copy", func(t *testing.T) { test(t, openCopy) })
	t.Run("overlay", func(t *testing.T) {
		needOverlay(t)
		test(t, openOverlay)
	})
}

func needOverlay(t testing.TB) {
	t.Helper()
	s, err := newSpace(t.Context(), t.TempDir(), openOverlay)
	if err != nil {
		t.Skipf("needs overlayfs: %v", err)
	}
	must(t, s.Close())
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

func space(t testing.TB, folder string, open opener) *Space {
	t.Helper()
	s, err := newSpace(t.Context(), folder, open)
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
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
