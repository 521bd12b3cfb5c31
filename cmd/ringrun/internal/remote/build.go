package remote

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"go/build"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/ringrun/ringrun/membership/input"
)

// Building the user's program, and ringrun itself, for the platform of each host. Installer.Build calls
// programFor and ringrunFor, which run go build, cross-compiling if needed, into the user's cache folder.

// A Program is what the workers run: an executable, Go source that is built for each platform, or a script.
type Program struct {
	Script *Script // nil unless it is Python's
	Data   *Data   // set by the launcher

	path   string // absolute
	source bool   // a folder or a .go file
	shown  string // as the user wrote it
}

// FindProgram resolves name as a shell does, in PATH, or else as a path, and checks that it can be run or built.
func FindProgram(name string, args []string) (Program, error) {
	found, err := input.Path(name)
	if err != nil {
		return Program{}, err
	}
	if !strings.Contains(found, "/") {
		if p, err := exec.LookPath(name); err == nil || errors.Is(err, exec.ErrDot) {
			found = p
		}
	}
	path, err := filepath.Abs(found)
	if err != nil {
		return Program{}, err
	}
	p := Program{path: path, shown: name}
	st, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) && strings.Contains(name, "/"):
		return p, fmt.Errorf("no such program: %s; is the path right, relative to the directory in which ringrun was started?", name)
	case errors.Is(err, fs.ErrNotExist):
		return p, fmt.Errorf("no such program: %s is neither in PATH nor in this directory", name)
	case err != nil:
		return p, fmt.Errorf("program %s: %w", name, err)
	case st.IsDir():
		p.source = true
		return p, checkFolder(path, name)
	case strings.HasSuffix(name, ".go"):
		p.source = true
		return p, checkFile(path, name)
	case st.Mode()&0o111 == 0 && !strings.HasSuffix(name, ".py"):
		return p, fmt.Errorf("program %s is not executable: chmod +x %s, or name the directory of its Go code", name, name)
	}
	p.Script, err = findScript(p, args)
	return p, err
}

// project returns the folder that other hosts may need, or nil.
func (p Program) project() *Project {
	switch {
	case p.Script != nil:
		return &p.Script.Project
	case p.Data != nil:
		return &p.Data.Project
	}
	return nil
}

func checkFolder(path, name string) error {
	pkg, err := build.ImportDir(path, 0)
	var none *build.NoGoError
	switch {
	case errors.As(err, &none):
		return fmt.Errorf("directory %s has no Go files: expected an executable, or a directory with a main package", name)
	case err != nil:
		return fmt.Errorf("directory %s: %w", name, err)
	case pkg.Name != "main":
		return fmt.Errorf("directory %s has package %s, not a main package", name, pkg.Name)
	}
	return nil
}

func checkFile(path, name string) error {
	f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.PackageClauseOnly)
	switch {
	case err != nil:
		return fmt.Errorf("program %s: %w", name, err)
	case f.Name.Name != "main":
		return fmt.Errorf("program %s has package %s, not a main package", name, f.Name.Name)
	}
	return nil
}

// BuildHere builds a program of Go code for this host, and returns its executable. It returns any other as it was named.
func (in *Installer) BuildHere(ctx context.Context) (string, error) {
	if !in.Prog.source {
		return in.Prog.shown, nil
	}
	return in.buildProgram(ctx, ThisPlatform, false)
}

// programFor returns the path of the program's executable for a host.
func (in *Installer) programFor(ctx context.Context, r *Remote) (string, error) {
	exe, err := in.buildProgram(ctx, r.platform, r.platform != ThisPlatform)
	if err != nil {
		return "", err
	}

	lack := r.lacks(exe)
	switch {
	case lack == "":
		return exe, nil
	case in.Prog.source:
		return in.buildProgram(ctx, r.platform, true)
	}
	return "", fmt.Errorf("host %s cannot start %s, which %s: build it with CGO_ENABLED=0, or on that host", r.Host.Name, in.Prog.shown, lack)
}

// A buildKind tells the builds of one program apart; see goBuild.
type buildKind struct {
	platform string
	static   bool
}

// buildProgram returns the path of the program's executable for a platform. The result is cached, so that an
// unchanged program is not linked again.
func (in *Installer) buildProgram(ctx context.Context, platform string, static bool) (string, error) {
	p := in.Prog
	if !p.source {
		return in.pinnedPath(p.path)
	}
	if in.builds == nil {
		in.builds = map[buildKind]string{}
	}
	kind := buildKind{platform, static}
	if exe, isBuilt := in.builds[kind]; isBuilt {
		return in.pinnedPath(exe)
	}

	if _, err := exec.LookPath("go"); err != nil {
		return "", fmt.Errorf("%s is Go code, and there is no go command in PATH to build it", p.shown)
	}
	dir, pkg := p.folder(), "."
	if dir != p.path {
		pkg = filepath.Base(p.path)
	}
	if in.ExpectsHosts {
		if err := in.checkGoFiles(ctx, dir, pkg); err != nil {
			return "", fmt.Errorf("build %s for %s: %w", p.shown, platform, err)
		}
	}
	target := ""
	if static {
		target = " for " + platform
	}
	exe, err := in.goBuild(ctx, goBuild{
		what: p.shown + target, dir: dir, args: []string{pkg}, key: p.path, platform: platform, static: static,
		name: strings.TrimSuffix(filepath.Base(p.path), ".go"),
	})
	if errors.As(err, new(cacheError)) || errors.Is(err, errGoNeedsLocks) {
		return "", fmt.Errorf("%s is Go code, and %w", p.shown, err)
	}
	if err != nil && ctx.Err() == nil {
		err = fmt.Errorf("%s does not build%s (%w): fix the compiler errors above", p.shown, target, err)
		if static {
			err = fmt.Errorf("%w (other platforms are built without cgo; an executable that was built there can be given instead)", err)
		}
	}
	if err == nil {
		in.builds[kind] = exe
	}
	return exe, err
}

// lockFolder makes the folder and waits until no other launcher builds there.
func lockFolder(ctx context.Context, dir string) (unlock func(), err error) {
	if err := xdg.Make(dir); err != nil {
		return nil, err
	}
	return filelock.Wait(ctx, filepath.Join(dir, ".lock"))
}

// ThisPlatform is the GOOS/GOARCH of this process.
const ThisPlatform = runtime.GOOS + "/" + runtime.GOARCH

// A goBuild describes one call of go build.
type goBuild struct {
	what     string // the name in messages
	dir      string
	args     []string // flags and package
	key      string   // with the platform, chooses the folder in the cache
	platform string
	static   bool   // without cgo, so that any host of that platform can start it
	name     string // of the executable
}

// A cacheError reports that the build cache cannot be used; the code is not at fault.
type cacheError struct{ error }

func (e cacheError) Error() string {
	return fmt.Sprintf("there is no place to build: %v: set HOME, or XDG_CACHE_HOME, to a writable directory", e.error)
}

// lockFailure matches the message of the go command on a file system without flock. It ends with the system's text for
// ENOLCK, ENOSYS or EOPNOTSUPP.
var lockFailure = regexp.MustCompile(`Lock .*: (no locks available|function not implemented|operation not supported)`)

var errGoNeedsLocks = errors.New("the go command cannot lock the file above, because its file system has no flock: " +
	"move the module or GOMODCACHE to a local disk, or build elsewhere and give ringrun the executable")

// goBuild builds into the cache, and returns the path of the executable.
func (in *Installer) goBuild(ctx context.Context, b goBuild) (string, error) {
	cache, err := xdg.Cache()
	if err != nil {
		return "", cacheError{err}
	}
	key := b.key
	if b.static {
		key += "\x00" + b.platform
	}
	sum := sha256.Sum256([]byte(key))
	out := filepath.Join(cache, "ringrun", "build", hex.EncodeToString(sum[:8]))
	unlock, err := lockFolder(ctx, out)
	if err != nil && ctx.Err() == nil {
		return "", cacheError{err}
	} else if err != nil {
		return "", err
	}
	defer unlock()
	exe, hint := filepath.Join(out, b.name), ""
	if _, err := os.Stat(exe); err != nil {
		hint = "; the first build may take some minutes"
	}
	in.Out.Note("building %s%s", b.what, hint)
	cmd := exec.CommandContext(ctx, "go", append([]string{"build", "-o", exe}, b.args...)...)
	var printed bytes.Buffer
	messages := io.MultiWriter(in.Out.Raw(), &printed)
	cmd.Dir, cmd.Stdout, cmd.Stderr = b.dir, messages, messages
	if b.static {
		cmd.Env = append(os.Environ(), crossEnv(b.platform)...)
	}
	if err := proc.RunGuarded(cmd, in.Guard); err != nil {
		if lockFailure.Match(printed.Bytes()) {
			err = errGoNeedsLocks
		}
		return "", cmp.Or(context.Cause(ctx), err)
	}
	return in.pinnedPath(exe) // before another launcher can build there
}

// crossEnv makes the go command build for another platform, and for the oldest processors of that kind,
// because we do not know the exact one.
func crossEnv(platform string) []string {
	system, machine, _ := strings.Cut(platform, "/")
	return []string{"GOOS=" + system, "GOARCH=" + machine, "CGO_ENABLED=0", "GOARM=6", "GOAMD64=v1", "GOARM64=v8.0"}
}

const ourModule = "github.com/ringrun/ringrun"

// MayBePeer reports whether a file is a Go executable that was built with ringrun's packages.
func MayBePeer(path string) bool {
	info, err := buildinfo.ReadFile(path)
	return err == nil && strings.Contains(info.String(), ourModule)
}

// ringrunFor returns the path of a ringrun that a host can start: this executable if possible.
func (in *Installer) ringrunFor(ctx context.Context, r *Remote) (string, error) {
	own, err := pinned.Self()
	if err != nil {
		return "", err
	}
	self, err := own.Path()
	if err != nil {
		return "", err
	}

	why := "is " + r.platform
	if r.platform == ThisPlatform {
		lack := r.lacks(self)
		if lack == "" {
			return self, nil
		}
		why = "cannot start this ringrun, which " + lack
		in.Out.Note("host %s %s; it needs a ringrun built with CGO_ENABLED=0", r.Host.Name, why)
	}

	exe, err := in.buildRingrun(ctx, own.Original(), r.platform)
	if err != nil {
		return "", fmt.Errorf("host %s %s: %w", r.Host.Name, why, err)
	}
	if lack := r.lacks(exe); lack != "" {
		return "", fmt.Errorf("host %s cannot start %s, which %s: build it with CGO_ENABLED=0", r.Host.Name, exe, lack)
	}
	return exe, nil
}

// buildRingrun returns the path of another ringrun for a platform: a ringrun-GOOS-GOARCH in the folder of self, or
// one that it builds from source.
func (in *Installer) buildRingrun(ctx context.Context, self, on string) (string, error) {
	beside := filepath.Join(filepath.Dir(self), "ringrun-"+strings.ReplaceAll(on, "/", "-"))
	if _, err := os.Stat(beside); err == nil {
		if err := sameVersion(beside, on); err != nil {
			return "", err
		}
		return in.pinnedPath(beside)
	}
	if _, err := exec.LookPath("go"); err != nil {
		return "", fmt.Errorf("no go command in PATH to build ringrun for it: install Go, or put ringrun of that platform and the same version here: %s", beside)
	}
	dir, err := in.ourSource(ctx)
	if err != nil {
		return "", fmt.Errorf("building ringrun for that platform needs ringrun's source code: %w; put ringrun of that platform and the same version here instead: %s", err, beside)
	}
	exe, err := in.goBuild(ctx, goBuild{
		what: "ringrun for " + on, dir: dir, args: []string{"-trimpath", "-ldflags=-s -w", "./cmd/ringrun"},
		key: ourModule + "/cmd/ringrun", platform: on, static: true, name: "ringrun",
	})
	if err != nil && ctx.Err() == nil {
		return "", fmt.Errorf("ringrun does not build from %s: %w; put ringrun of that platform and the same version here instead: %s", dir, err, beside)
	}
	return exe, err
}

// sameVersion returns an error unless file is for the platform and has the module version of this ringrun.
func sameVersion(file, on string) error {
	is, err := PlatformsOf(file)
	if err != nil || !fits(is, on) {
		return fmt.Errorf("%s is for %s", file, strings.Join(is, ", "))
	}
	theirs, err := buildinfo.ReadFile(file)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	if ours, ok := debug.ReadBuildInfo(); ok && theirs.Main.Version != ours.Main.Version {
		return fmt.Errorf("%s is version %s, and this ringrun is %s", file, theirs.Main.Version, ours.Main.Version)
	}
	return nil
}

// ourSource returns the folder with ringrun's source: the checkout it was built in, else the copy that the
// user's module depends on if the version fits, else a download into the module cache.
func (in *Installer) ourSource(ctx context.Context) (string, error) {
	if dir := builtFrom(); dir != "" {
		return dir, nil
	}
	version := "unknown"
	if info, ok := debug.ReadBuildInfo(); ok {
		version = info.Main.Version
	}
	known := strings.HasPrefix(version, "v") && !strings.Contains(version, "+")
	m, err := in.askGo(ctx, in.Prog.folder(), "list", "-m", "-json", ourModule)
	if err == nil && m.Dir != "" && (!known || m.Version == version || m.Version == "") {
		return m.Dir, nil
	}
	if !known {
		return "", fmt.Errorf("this ringrun is version %s, and %s is not in a Go module that uses %s", version, cmp.Or(in.Prog.shown, "this directory"), ourModule)
	}
	m, err = in.askGo(ctx, os.TempDir(), "mod", "download", "-json", ourModule+"@"+version)
	if err == nil && m.Dir == "" {
		err = errors.New(m.Error)
	}
	return m.Dir, err
}

type moduleInfo struct{ Dir, Version, Error string }

// askGo runs a go command that prints a module as JSON.
func (in *Installer) askGo(ctx context.Context, dir string, args ...string) (m moduleInfo, err error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	var stdout, stderr bytes.Buffer
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &stdout, &stderr
	if err := proc.RunGuarded(cmd, in.Guard); err != nil {
		return m, proc.FailureCause(ctx, err, stderr.Bytes())
	}
	err = json.Unmarshal(stdout.Bytes(), &m)
	return m, err
}

// builtFrom returns the checkout in which this ringrun was built; "" if it no longer exists.
func builtFrom() string {
	_, file, _, ok := runtime.Caller(0)
	if !ok || !filepath.IsAbs(file) {
		return ""
	}
	dir, inside := strings.CutSuffix(filepath.ToSlash(filepath.Dir(file)), "/cmd/ringrun/internal/remote")
	text, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	if err != nil || !inside || !strings.HasPrefix(string(text), "module "+ourModule+"\n") {
		return ""
	}
	if _, err := os.Stat(file); err != nil {
		return ""
	}
	return dir
}

// folder returns the program's folder.
func (p Program) folder() string {
	if st, err := os.Stat(p.path); err == nil && st.IsDir() {
		return p.path
	}
	return filepath.Dir(p.path)
}
