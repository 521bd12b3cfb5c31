package control

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/autopsy"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/urfave/cli/v3"
)

// Remote black boxes for "ringrun autopsy": fetch copies their files from other hosts by running a shell
// script there, and askPeers downloads them from live peers over HTTP.

// fetch adds the boxes of a run from all remote hosts. A host that fails is recorded and skipped.
func (e *evidence) fetch(ctx context.Context, hosts []hosts.Host, run string) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt) // a prompt for a password must restore the terminal
	defer stop()
	g, err := proc.StartGuard()
	if err != nil {
		return err
	}
	defer g.Close()
	logins := remote.NewLogins(console.NewPrinter(os.Stdout, os.Stderr), true)
	defer logins.Close()
	tmp, err := os.MkdirTemp("", "ringrun-boxes-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	dirs, errs := make([]string, len(hosts)), make([]error, len(hosts))
	var asking sync.WaitGroup
	for i, h := range hosts {
		if !h.Local { // the caller reads the local folder
			dirs[i] = filepath.Join(tmp, strconv.Itoa(i))
			asking.Go(func() { errs[i] = fetchBoxes(ctx, logins, h, run, dirs[i], g) })
		}
	}
	asking.Wait()
	if ctx.Err() != nil {
		return console.ExitStatus(128 + int(syscall.SIGINT))
	}
	for i, h := range hosts {
		if errs[i] == nil && !h.Local {
			errs[i] = e.read(dirs[i], "host "+h.Name)
		}
		if errs[i] != nil {
			e.problems = append(e.problems, fmt.Sprintf("host %s: %v", h.Name, errs[i]))
		}
	}
	return nil
}

const (
	fetchWait = 30 * time.Second // timeout for one host
	fetchMost = 256 << 20        // limit of bytes from one host
)

// boxScript prints the files of a run, each after a line with its name and length.
const boxScript = `
case $XDG_STATE_HOME in /*) s=$XDG_STATE_HOME ;; *) s=$HOME/.local/state ;; esac
cd "$s/ringrun/"RUN/` + runs.BoxesDir + ` 2>/dev/null || { echo "` + remote.Marker + `none"; exit 0; }
for f in *; do
	[ -f "$f" ] || continue
	echo "` + remote.Marker + `file $(wc -c <"$f") $f"
	cat "$f"
	echo
done
echo "` + remote.Marker + `end"`

// fetchBoxes copies the boxes of a run from host h into the local folder dir.
func fetchBoxes(ctx context.Context, logins *remote.Logins, h hosts.Host, run, dir string, g *proc.Guard) error {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	login, err := logins.Open(ctx, h, g)
	if err != nil {
		return err
	}
	defer login.Close()

	ctx, cancel := context.WithTimeoutCause(ctx, fetchWait, fmt.Errorf("its black boxes did not arrive within %v", fetchWait))
	defer cancel()
	return login.Try(ctx, func() (*exec.Cmd, string, error) {
		var stderr bytes.Buffer
		out, in := io.Pipe()
		cmd := login.Command(ctx, strings.Replace(boxScript, "RUN", proc.Quote(run), 1))
		cmd.Stdout, cmd.Stderr = in, &stderr
		unpacked := make(chan error, 1)
		go func() {
			err := unpackBoxes(io.LimitReader(out, fetchMost), dir)
			unpacked <- err
			_, _ = io.Copy(io.Discard, out) // so that ssh can end
		}()

		ran := proc.RunGuarded(cmd, g)
		in.Close()
		err := <-unpacked
		if ran != nil {
			err = remote.ShellError(ctx, h.Name, ran, stderr.Bytes())
		}
		return cmd, stderr.String(), err
	})
}

var (
	errNoBoxes  = errors.New("it has no black boxes of that run")
	errCutBoxes = errors.New("the transfer of its black boxes was incomplete")
)

// unpackBoxes parses the output of boxScript into files in dir. It skips lines without the marker, which
// a login shell may print.
func unpackBoxes(r io.Reader, dir string) error {
	for br := bufio.NewReader(r); ; {
		line, err := br.ReadString('\n')
		if err != nil {
			return errCutBoxes
		}
		_, words, ours := strings.Cut(strings.TrimSpace(line), remote.Marker)
		what, rest, _ := strings.Cut(words, " ")
		switch {
		case !ours:
		case what == "none":
			return errNoBoxes
		case what == "end":
			return nil
		case what == "file":
			if err := unpackBox(br, rest, dir); err != nil {
				return err
			}
		}
	}
}

func unpackBox(br *bufio.Reader, head, dir string) error {
	size, name, _ := strings.Cut(strings.TrimSpace(head), " ")
	n, err := strconv.ParseInt(size, 10, 64)
	if err != nil || n < 0 || n > blackbox.MaxSize || name == "" || name != filepath.Base(name) || name == ".." {
		return fmt.Errorf("%w: a file %q", errCutBoxes, head)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(br, b); err != nil {
		return errCutBoxes
	}
	return os.WriteFile(filepath.Join(dir, name), b, 0o600)
}

// askPeers adds the boxes that the live peers of a run hold: their own, and their copies of other peers'.
func (e *evidence) askPeers(ctx context.Context, c *cli.Command, addr string) error {
	a, err := runs.NewClient(ctx, c, addr)
	if err != nil {
		return err
	}
	first, err := a.First(ctx)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, p := range first.Peers {
		asking.Go(func() {
			boxes, clock, err := boxesOf(ctx, a, p.Addr)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				e.problems = append(e.problems, fmt.Sprintf("%s: %v", p.ID, err))
				return
			}
			clock.Boot = boxes[0].Header.Boot
			e.Boxes, e.Clocks = append(e.Boxes, boxes...), append(e.Clocks, clock)
			e.answered = append(e.answered, boxes[0].Header.ID)
		})
	}
	asking.Wait()
	e.from = append(e.from, fmt.Sprintf("%d of the %d peers of the run", len(e.answered), len(first.Peers)))
	return nil
}

// boxesOf downloads the boxes that a peer holds, its own first, and measures its clock offset.
func boxesOf(ctx context.Context, a *runs.Client, addr string) (all []blackbox.Recording, c autopsy.Clock, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, runs.AskTimeout, runs.ErrMute)
	defer cancel()
	ahead, err := a.ClockOf(ctx, addr)
	if err != nil {
		return nil, c, err
	}
	var b bytes.Buffer
	began := time.Now()
	if err := a.Get(ctx, addr, "/blackbox", &b); err != nil {
		return nil, c, err
	}
	var got elastic.Boxes
	if err := json.Unmarshal(b.Bytes(), &got); err != nil {
		return nil, c, err
	}
	for _, box := range got.Boxes {
		r, err := blackbox.Parse(box)
		if err != nil {
			return nil, c, err
		}
		all = append(all, r)
	}
	if len(all) == 0 {
		return nil, c, blackbox.ErrNoBox
	}
	return all, autopsy.Clock{Ahead: ahead, Slack: int64(time.Since(began))}, nil
}
