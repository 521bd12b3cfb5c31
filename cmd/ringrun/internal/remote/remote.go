// Package remote installs ringrun and the user's program on other hosts. It runs shell scripts there through
// ssh or srun (login.go), builds for each host's platform (build.go), and copies the executables (ship.go)
// into a cache on the host (cache.go). Of a Python program it copies the code (script.go). The data of either
// goes only to hosts that lack it (data.go, choice.go).
package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/sources"
)

// An Installer brings ringrun and the program to the hosts of a run. The launcher and ringrun doctor
// call Reach for each host, and agent.Dial calls Install.
type Installer struct {
	Prog  Program // zero: only ringrun is installed
	Cache string  // folder for copies on other hosts; "": the user's cache folder there
	Guard *proc.Guard
	Out   *console.Printer

	// Logins may be nil if no other host is reached.
	Logins *Logins

	// Sources has the files that the run's workers have loaded. It may be nil.
	Sources *sources.Run
	// ExpectsHosts is set if hosts of other kinds may be added while the run trains.
	ExpectsHosts bool

	mu      sync.Mutex           // guards the fields below; held while building, so that each is built once
	built   map[string][]string  // by kind of host: the paths of ringrun and of the program
	archive string               // of a script's code: a host that comes late gets the same files
	hashed  map[string]File      // by path
	builds  map[buildKind]string // the paths of the Go program's executables
	goFiles map[string]string    // the checksums of its source files, by path

	pins sync.Map // a *pinned.File for each path
}

// A Remote is a host that Reach has contacted. Unless it is this host, it has a POSIX shell that ssh or srun
// reaches, and a cache folder in which each file is stored under its hash.
type Remote struct {
	Host     hosts.Host
	Login    *Login // nil for this host
	Dir      string // absolute
	platform string // GOOS/GOARCH, such as linux/arm64
	libc     libc
	guard    *proc.Guard

	// SeesProject is set if the host has the very folder of the project, as on a shared disk.
	SeesProject bool
}

// Marker prefixes the output lines of our scripts, to tell them from what a login script prints.
const Marker = "ringrun-says "

// homePrefix matches the part of a path that a shell replaces by a home folder, if it is not quoted.
var homePrefix = regexp.MustCompile(`^~(\w[\w.-]*)?(/|$)`)

// ParseCache validates the value of -cache.
func ParseCache(dir string) (string, error) {
	if dir != "" && !path.IsAbs(dir) && !homePrefix.MatchString(dir) {
		return "", errors.New("expected a path that begins with / or ~/")
	}
	return dir, nil
}

// Reach contacts a host, creates its cache folder, and detects its platform. If the host is slow to
// answer, it prints a note and keeps waiting. The caller must Close the result, or pass it to agent.Dial.
func (in *Installer) Reach(ctx context.Context, h hosts.Host) (_ *Remote, err error) {
	r := &Remote{Host: h, platform: ThisPlatform, guard: in.Guard, SeesProject: h.Local}
	if h.Local {
		return r, nil
	}

	if r.Login, err = in.Logins.Open(ctx, h, in.Guard); err != nil {
		return nil, fmt.Errorf("host %s: %w", h.Name, err)
	}
	defer func() {
		if err != nil {
			r.Close()
		}
	}()

	wait := hosts.LoginWait
	if h.Via == hosts.ViaSlurm {
		wait = hosts.SrunWait
	}
	slow := time.AfterFunc(slowLogin, r.Login.noteSlow)
	defer slow.Stop()
	ctx, cancel := context.WithTimeoutCause(ctx, wait, noAnswer(h, wait))
	defer cancel()
	folder := `$(case $XDG_CACHE_HOME in (/*) echo "$XDG_CACHE_HOME" ;; (*) echo "$HOME/.cache" ;; esac)/ringrun
[ "$d" != /.cache/ringrun ] || { echo "HOME is not set" >&2; exit 1; }`
	if in.Cache != "" {
		home := homePrefix.FindString(in.Cache)
		folder = home
		if rest := in.Cache[len(home):]; rest != "" {
			folder += proc.Quote(rest)
		}
		folder += `
case $d in (/*) ;; (*) echo "-cache $d: that home directory is not known here" >&2; exit 1 ;; esac`
	}
	askProject, removeProbe := in.Prog.project().probe(h, in.Guard)
	defer removeProbe()
	said, err := r.script(ctx, askProject+askLibc()+`
umask 077
d=`+folder+`
mkdir -p "$d" && cd "$d" || exit 1
echo "`+Marker+`os $(uname -s) $(uname -m)"
echo "`+Marker+`dir $(pwd)"`)
	if err != nil {
		return nil, fmt.Errorf("host %s: %w", h.Name, err)
	}
	if r.Dir = said["dir"]; !path.IsAbs(r.Dir) {
		return nil, fmt.Errorf("host %s: its shell does not answer as a POSIX shell does: %s sh -c true must work; does a login script exit, or start another shell?", h.Name, h.LoginCommand())
	}
	r.platform = platform(said["os"])
	r.libc = parseLibc(said)
	r.SeesProject = said["project"] == "shared"
	return r, nil
}

// Close gives up the connection to the host. It may be called again, and on nil.
func (r *Remote) Close() {
	if r != nil {
		r.Login.Close()
	}
}

// Build finds or builds the executables for the platform of a host, and returns their paths on this
// host: that of ringrun, and that of the program, or of a script's code, if there is one.
func (in *Installer) Build(ctx context.Context, r *Remote) ([]string, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	packs := in.Prog.Script != nil && !r.SeesProject
	key := fmt.Sprint(r.platform, r.libc, packs)
	if paths, ok := in.built[key]; ok {
		return paths, nil
	}
	var paths []string
	if packs {
		if in.archive == "" {
			archive, err := in.pack(ctx)
			if err != nil {
				return nil, err
			}
			in.archive = archive
		}
		paths = []string{in.archive}
	} else if in.Prog.path != "" && in.Prog.Script == nil {
		exe, err := in.programFor(ctx, r)
		if err != nil {
			return nil, err
		}
		if is, err := PlatformsOf(exe); err != nil {
			return nil, fmt.Errorf("program %s: %w", in.Prog.shown, err)
		} else if !fits(is, r.platform) {
			return nil, fmt.Errorf("host %s is %s, and %s is for %s: give its Go code (a directory with a main package), "+
				"which is then built for each host, or an executable for %[2]s", r.Host.Name, r.platform, in.Prog.shown, strings.Join(is, ", "))
		}
		paths = []string{exe}
	}
	self, err := in.ringrunFor(ctx, r)
	if err != nil {
		return nil, err
	}
	if in.built == nil {
		in.built, in.hashed = map[string][]string{}, map[string]File{}
	}
	in.built[key] = append([]string{self}, paths...)
	return in.built[key], nil
}

// Install copies the results of Build to a host that lacks them, and returns their paths there. For this host
// it skips even the hashing, which would take longer than the rest of the start.
func (in *Installer) Install(ctx context.Context, r *Remote) ([]string, error) {
	paths, err := in.Build(ctx, r)
	if err != nil {
		return nil, err
	}
	if r.Host.Local {
		return in.pinnedPaths(paths)
	}
	files, err := in.hash(paths)
	if err != nil {
		return nil, err
	}
	if in.Prog.source {
		files[1].isRebuilt = true
	}
	return r.supply(ctx, in.Out, files)
}

// hash reads each file once, however many hosts need it.
func (in *Installer) hash(paths []string) (files []File, err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, p := range paths {
		f, ok := in.hashed[p]
		if !ok {
			if f, err = in.pinnedFile(p); err != nil {
				return nil, err
			}
		}
		in.hashed[p], files = f, append(files, f)
	}
	return files, nil
}

// script runs text in a POSIX shell on the host. It returns the lines of its output that have the
// marker, as a map from the first word to the rest.
func (r *Remote) script(ctx context.Context, text string) (map[string]string, error) {
	var said answers
	if err := r.run(ctx, text, nil, &said); err != nil {
		return nil, err
	}
	return said.all, nil
}

// run runs a script on the host, with this input.
func (r *Remote) run(ctx context.Context, script string, input []byte, stdout io.Writer) error {
	return r.Login.Try(ctx, func() (*exec.Cmd, string, error) {
		var stderr bytes.Buffer
		cmd := r.Login.Command(ctx, script)
		cmd.Stdin = bytes.NewReader(input)
		cmd.Stdout = stdout
		cmd.Stderr = &stderr
		if err := proc.RunGuarded(cmd, r.guard); err != nil {
			return cmd, stderr.String(), ShellError(ctx, r.Host.Name, err, r.Login.stderrOf(err, stderr.Bytes()))
		}
		return cmd, "", nil
	})
}

// answers is an io.Writer that parses the lines "Marker key value" in a script's output.
type answers struct {
	all    map[string]string
	onLine func(key, value string) // called for each line as it arrives; may be nil
	line   []byte                  // the incomplete last line
}

func (s *answers) Write(b []byte) (int, error) {
	s.line = append(s.line, b...)
	for {
		line, rest, ended := bytes.Cut(s.line, []byte{'\n'})
		if !ended {
			break
		}
		s.line = rest
		_, words, ok := strings.Cut(strings.TrimSpace(string(line)), Marker) // a terminal title may precede it
		if !ok {
			continue
		}
		if s.all == nil {
			s.all = map[string]string{}
		}
		key, value, _ := strings.Cut(words, " ")
		s.all[key] = value
		if s.onLine != nil {
			s.onLine(key, value)
		}
	}
	if len(s.line) > console.MaxLine { // not one of ours
		s.line = nil
	}
	return len(b), nil
}

// forAnyShell returns a command line that runs a script in sh, whatever the user's login shell is. Bytes
// that some shell treats specially even in quotes, such as a newline in csh, are written in octal.
func forAnyShell(script string) string {
	var b strings.Builder
	for _, c := range []byte(script) {
		if 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || strings.IndexByte(" /._-=:,", c) >= 0 {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, `\0%03o`, c)
		}
	}
	return `exec sh -c 'eval "$(printf %b "` + b.String() + `")"'`
}

// ShellError returns the error for a failed ssh or srun: what it printed and what that means, if that is
// known.
func ShellError(ctx context.Context, host string, err error, stderr []byte) error {
	if ctx.Err() == nil {
		if t := doctor.Explain(host, string(stderr)+"\n"+err.Error()); t != nil {
			return t
		}
	}
	return proc.FailureCause(ctx, err, stderr)
}

// noAnswer is the error for a host that does not answer in time.
func noAnswer(h hosts.Host, waited time.Duration) error {
	said := fmt.Sprintf("no answer within %v", waited)
	if h.Via == hosts.ViaSlurm {
		return &doctor.Trouble{
			Said:   said,
			Cause:  "srun waits for the node: it is booting, its prolog hangs, or Slurm has lost it",
			Remedy: "sinfo -n " + h.Name + " shows the node's state",
		}
	}
	return &doctor.Trouble{
		Said:   said,
		Cause:  "ssh waits for something: a login script, a home directory on a disk that hangs, or a ControlMaster whose connection is dead",
		Remedy: "ssh -v " + h.Name + " true shows where it hangs",
	}
}
