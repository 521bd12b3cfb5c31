package main

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	laboratory "github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/bench/lab/labtest"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/ring/ringtest"
)

const (
	patience  = 2 * time.Minute        // for what should take a moment: after that it hangs
	lookEvery = 100 * time.Millisecond // at all processes, say, which takes a while where there are many
)

// The test binary is ringrun itself if it is told so: what it starts again, the
// agents and guards, inherits that.
func TestMain(m *testing.M) {
	if os.Getenv("TEST_AS_RINGRUN") != "" {
		main()
	}
	dir, err := os.MkdirTemp("", "ringrun-test")
	if err != nil {
		panic(err)
	}
	binDir = dir
	heedSignals()
	flag.Parse()
	isLimited := false
	flag.Visit(func(f *flag.Flag) { isLimited = isLimited || f.Name == "test.parallel" })
	if !isLimited {
		_ = flag.Set("test.parallel", "1000") // see turns
	}
	status := m.Run()
	os.RemoveAll(dir)
	os.Exit(status)
}

// heedSignals lets what this process starts hear of signals that are ignored here,
// as in the background of a script.
func heedSignals() {
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGHUP} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s) // a handler is not inherited
		}
	}
}

var binDir string // until all tests have ended

var (
	buildWorker  = sync.OnceValues(func() (string, error) { return buildProg("worker") })
	buildTrainer = sync.OnceValues(func() (string, error) { return buildProg("trainer") })
)

func buildProg(name string) (string, error) {
	exe := filepath.Join(binDir, name)
	out, err := exec.Command("go", "build", "-ldflags=-s -w", "-o", exe, "./testdata/"+name).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	f, err := remote.NewFile(exe)
	if err != nil {
		return "", err
	}
	return exe, keepCopy(f, filepath.Join(binDir, "copies"))
}

// selfFile is this program, as hosts know it.
var selfFile = sync.OnceValues(func() (remote.File, error) {
	self, err := os.Executable()
	if err != nil {
		return remote.File{}, err
	}
	return remote.NewFile(self)
})

// keepCopy puts a program into a cache, for hosts that have had ringrun before: to copy it to each of
// them would take most of the time of these tests.
func keepCopy(f remote.File, cache string) error {
	to := f.In(cache)
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	if os.Link(f.Path, to) == nil {
		return nil
	}
	text, err := os.ReadFile(f.Path)
	if err != nil {
		return err
	}
	return os.WriteFile(to, text, 0o700)
}

// oldHost returns a script that gives the home folder of a host these copies.
var oldHost = sync.OnceValues(func() (string, error) {
	self, err := selfFile()
	if err == nil {
		err = keepCopy(self, filepath.Join(binDir, "copies"))
	}
	if err != nil {
		return "", err
	}
	script, from := filepath.Join(binDir, "old"), filepath.Join(binDir, "copies")
	if err := os.Mkdir(fastSums(), 0o700); err != nil {
		return "", err
	}
	if err := os.WriteFile(filepath.Join(fastSums(), "sha256sum"), fmt.Appendf(nil, fastSum, from, fastSums()), 0o700); err != nil {
		return "", err
	}
	text := fmt.Sprintf("mkdir \"$HOME/.cache\" 2>/dev/null || exit 0\ncp -al %[1]s \"$HOME/.cache/ringrun\" 2>/dev/null || cp -a %[1]s \"$HOME/.cache/ringrun\"\n", from)
	return script, os.WriteFile(script, []byte(text), 0o600)
})

// fastSum is the sha256sum of such hosts. It knows the hash of a link to one of the copies without
// reading it.
const fastSum = `#!/bin/sh
dir=${1%%/*}
[ "$1" -ef "%s/${dir##*/}/${1##*/}" ] && echo "${dir##*/}  $1" && exit
PATH=${PATH#*%s:}
exec sha256sum "$1"
`

// fastSums is the folder for PATH that has it.
func fastSums() string { return filepath.Join(binDir, "sums") }

// newWorkerProg is like workerProg, but no host has a copy of it.
func newWorkerProg(t testing.TB) string {
	t.Helper()
	text, err := os.ReadFile(workerProg(t))
	if err != nil {
		t.Fatal(err)
	}
	exe := filepath.Join(t.TempDir(), "worker")
	writeFile(t, exe, string(text)+"new", 0o700)
	return exe
}

// writeFile keeps other tests from forking while the file is open: their child would hold it open
// for a moment, and an executable that is open for writing cannot be started.
func writeFile(t testing.TB, name, text string, mode os.FileMode) {
	t.Helper()
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(name, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
}

// eventually polls for what no event announces.
func eventually(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for late := time.Now().Add(patience); !holds(); time.Sleep(lookEvery) {
		if time.Now().After(late) {
			t.Fatalf("after %v still waiting for %s", patience, what)
		}
	}
}

// workerProg is the program in testdata/worker.
func workerProg(t testing.TB) string {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	exe, err := buildWorker()
	if err != nil {
		t.Fatal(err)
	}
	return exe
}

// trainerProg is the program in testdata/trainer.
func trainerProg(t testing.TB) string {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	exe, err := buildTrainer()
	if err != nil {
		t.Fatal(err)
	}
	return exe
}

// A stage is a place of its own for launchers: folders, environment, and a mark
// in the latter by which all their processes are known.
type stage struct {
	t    testing.TB
	dir  string // home, cache and run-time folder
	mark string
	env  []string

	network *laboratory.Host // in which its commands start; nil: this machine's
	startup time.Duration    // that its programs may need before they do anything, on top of patience
}

func newStage(t testing.TB) *stage {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	b := make([]byte, 8)
	rand.Read(b)
	s := &stage{t: t, dir: t.TempDir(), mark: "TEST_MARK=" + hex.EncodeToString(b)}
	s.env = append(os.Environ(),
		"TEST_AS_RINGRUN=1", s.mark, "HOME="+s.dir, "XDG_CACHE_HOME="+filepath.Join(s.dir, "cache"), "XDG_RUNTIME_DIR="+s.dir, "XDG_STATE_HOME=",
		"GOFLAGS="+compilerFlags(), "NO_COLOR=1",
		"GOGC=400",                 // most processes end before they need a collection
		"GORACE=atexit_sleep_ms=0") // with -race every process would take a second to end
	caches, err := goCaches()
	if err != nil {
		t.Fatal(err)
	}
	s.env = append(s.env, caches...)
	t.Cleanup(func() { s.nothingLeft() })
	return s
}

// isolated gives the stage a network of its own, for commands that listen beyond loopback, or whose ports must stay free.
func (s *stage) isolated() *stage {
	s.t.Helper()
	if s.network == nil {
		s.network = labtest.NewHost(s.t)
	}
	return s
}

// inNetwork calls f in the stage's network, where the sockets that it opens and the processes that it starts stay.
func (s *stage) inNetwork(f func() error) error {
	if s.network == nil {
		return f()
	}
	return s.network.Do(f)
}

// compilerFlags returns the part of GOFLAGS without which a build would not find the compiled packages in the cache.
func compilerFlags() string {
	isOther := func(option string) bool { return !strings.HasPrefix(option, "-gcflags=") }
	return strings.Join(slices.DeleteFunc(strings.Fields(os.Getenv("GOFLAGS")), isOther), " ")
}

// goCaches are the folders of this user, for who has another home.
var goCaches = sync.OnceValues(func() (env []string, err error) {
	names := []string{"GOCACHE", "GOMODCACHE"}
	out, err := exec.Command("go", append([]string{"env"}, names...)...).Output()
	for i, dir := range strings.Split(strings.TrimSpace(string(out)), "\n") {
		env = append(env, names[i]+"="+dir)
	}
	return env, err
})

// A command is a running ringrun and all that it has printed.
type command struct {
	*stage
	cmd  *exec.Cmd
	done chan struct{} // closed when it has ended and nobody writes any more

	mu   sync.Mutex
	text bytes.Buffer
	more chan struct{} // closed and replaced when text grows
}

func (s *stage) ringrun(args ...string) *command {
	s.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		s.t.Fatal(err)
	}
	return s.start(exec.Command(exe, args...))
}

func (s *stage) start(cmd *exec.Cmd) *command {
	s.t.Helper()
	l := &command{stage: s, cmd: cmd, done: make(chan struct{}), more: make(chan struct{})}
	l.cmd.Env = s.env
	l.cmd.Stdout, l.cmd.Stderr = l, l
	l.cmd.WaitDelay = 20 * time.Second
	if err := s.inNetwork(l.cmd.Start); err != nil {
		s.t.Fatal(err)
	}
	go func() {
		defer close(l.done)
		_ = l.cmd.Wait() // ProcessState tells
	}()
	s.t.Cleanup(func() {
		_ = l.cmd.Process.Kill()
		<-l.done
	})
	return l
}

func (l *command) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.more)
	l.more = make(chan struct{})
	return l.text.Write(p)
}

func (l *command) output() (string, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String(), l.more
}

// until waits for n matches of a pattern and returns what its groups matched.
func (l *command) until(n int, pattern string) [][]string {
	l.t.Helper()
	re := regexp.MustCompile("(?m)" + pattern)
	late := time.After(l.startup + patience)
	for {
		text, more := l.output()
		if found := re.FindAllStringSubmatch(text, -1); len(found) >= n {
			return found
		}
		select {
		case <-more:
		case <-l.done:
			if text, _ := l.output(); len(re.FindAllString(text, -1)) < n {
				l.t.Fatalf("ringrun has ended without %d lines like %q; it said:\n%s", n, pattern, text)
			}
		case <-late:
			l.t.Fatalf("no %d lines like %q; ringrun said:\n%s", n, pattern, text)
		}
	}
}

// wait waits for the end, and returns the output.
func (l *command) wait() string {
	l.t.Helper()
	select {
	case <-l.done:
	case <-time.After(l.startup + patience):
		text, _ := l.output()
		l.t.Fatalf("ringrun does not end; it said:\n%s", text)
	}
	text, _ := l.output()
	return text
}

// ends waits for the end and checks the exit status; lines are patterns that the
// output must have.
func (l *command) ends(status int, lines ...string) string {
	l.t.Helper()
	text := l.wait()
	if got := l.cmd.ProcessState.ExitCode(); got != status {
		l.t.Errorf("exit status %d, want %d; ringrun said:\n%s", got, status, text)
	}
	for _, line := range lines {
		if !regexp.MustCompile("(?m)" + line).MatchString(text) {
			l.t.Errorf("no line like %q; ringrun said:\n%s", line, text)
		}
	}
	return text
}

func (l *command) signal(s syscall.Signal) {
	l.t.Helper()
	if err := l.cmd.Process.Signal(s); err != nil {
		l.t.Fatal(err)
	}
}

// within reports what took longer than it may. Below the soak tier only what hangs is
// wrong: other tests, and other machines on this host, take their time as well.
func within(t testing.TB, took, most time.Duration) {
	t.Helper()
	if !ringtest.InTier(ringtest.Soak) {
		most = patience
	}
	if took > most {
		t.Errorf("that took %v, want at most %v", took, most)
	}
}

// A test takes one of these turns while it runs, so that not all start their processes at once.
var turns = make(chan struct{}, max(8, runtime.GOMAXPROCS(0)))

// takeTurn waits for a turn. The summary of .ci/run subtracts the attribute "waited" from the time of the test.
func takeTurn(t *testing.T) {
	began := time.Now()
	turns <- struct{}{}
	t.Cleanup(func() { <-turns })
	t.Attr("waited", fmt.Sprintf("%.2f", time.Since(began).Seconds()))
}

// parallel lets a test run beside others, when it is its turn. In the soak tier it has the machine to
// itself, because its time counts. A test whose subtests call parallel calls group instead.
func parallel(t *testing.T) {
	if !ringtest.InTier(ringtest.Soak) {
		t.Parallel()
		takeTurn(t)
	}
}

// group is parallel for a test that only starts subtests.
func group(t *testing.T) {
	if !ringtest.InTier(ringtest.Soak) {
		t.Parallel()
	}
}

// idle is parallel for a test that spends many seconds waiting for a timeout of ringrun. It needs no
// turn, and so begins at once.
func idle(t *testing.T) { t.Parallel() }
