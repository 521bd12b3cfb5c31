package remote

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// Copying executables to a host that offers only a POSIX shell, for Installer.Install. A script on the host
// (shipScript) reports how much of the file it has; the rest is streamed, compressed, to the script's stdin;
// the script verifies the size and SHA-256, and renames the file into place. An interrupted copy is resumed.

// A File is an executable to be copied. On the host its folder is named by its hash.
type File struct {
	Path string
	hash string
	size int64

	// isRebuilt is set if ringrun has built the file, so that a later run may replace it.
	isRebuilt bool
	// locate returns a path that still has the hashed contents. If it is nil, that is Path.
	locate func() (string, error)
}

// NewFile reads and hashes a file.
func NewFile(file string) (File, error) {
	f, err := os.Open(file)
	if err != nil {
		return File{}, err
	}
	defer f.Close()
	h := sha256.New()
	size, err := io.Copy(h, f)
	if err != nil {
		return File{}, err
	}
	return File{Path: file, hash: hex.EncodeToString(h.Sum(nil)), size: size}, nil
}

func (p File) name() string { return filepath.Base(p.Path) }

func (p File) open() (*os.File, error) {
	if p.locate == nil {
		return os.Open(p.Path)
	}
	present, err := p.locate()
	if err != nil {
		return nil, err
	}
	return os.Open(present)
}

// In returns the path of the file in a cache folder.
func (p File) In(dir string) string { return path.Join(dir, p.hash, proc.ShellSafe(p.name())) }

const (
	checkWait = 30 * time.Second // for the check of which files a host has
	stallWait = 30 * time.Second // a copy that makes no progress for so long has failed
	shipTries = 4                // each retry resumes the copy
	shipPause = time.Second      // between them
)

// sumFunc defines two shell functions: the hash of a file, and its size. Where there is no command for
// hashes, sum prints nothing and the size must do.
const sumFunc = `
sum() { { sha256sum "$1" || shasum -a 256 "$1"; } 2>/dev/null | cut -d " " -f 1; }
size() { wc -c < "$1" | tr -d " "; }
`

// supply copies the files that the host lacks, and returns the paths of all there. The first file
// is ringrun.
func (r *Remote) supply(ctx context.Context, out *console.Printer, files []File) (at []string, err error) {
	at, err = r.findFiles(ctx, files)
	if err != nil {
		return nil, fmt.Errorf("host %s: %w", r.Host.Name, withRemedy(r.Host.Name, err))
	}
	unpack := "" // the host has nothing but a shell
	for i, p := range files {
		if at[i] == "" {
			if err := r.Put(ctx, p, unpack, out); err != nil {
				return nil, fmt.Errorf("host %s: copy %s: %w", r.Host.Name, p.name(), withRemedy(r.Host.Name, err))
			}
			at[i] = p.In(r.Dir)
		}
		unpack = at[0] // now it has ringrun
	}
	return at, nil
}

// findFiles returns for each file a path at which the host has it intact, or "".
func (r *Remote) findFiles(ctx context.Context, files []File) ([]string, error) {
	wait := r.Host.Patience(checkWait)
	ctx, cancel := context.WithTimeoutCause(ctx, wait, fmt.Errorf("no answer within %v", wait))
	defer cancel()

	script := sumFunc + "umask 077\n"
	for i, p := range files {
		script += fmt.Sprintf("at=; %s\necho \"%sat%d $at\"\n", r.findScript(p), Marker, i)
	}
	said, err := r.script(ctx, script)

	at := make([]string, len(files))
	for i, p := range files {
		at[i] = map[string]string{"original": p.Path, "cache": p.In(r.Dir)}[said["at"+strconv.Itoa(i)]]
	}
	return at, err
}

// findScript returns shell commands that set $at to "original" or "cache" if the host has a file there.
func (r *Remote) findScript(p File) string {
	original, cached := proc.Quote(p.Path), proc.Quote(p.In(r.Dir))
	folder := proc.Quote(path.Dir(p.In(r.Dir)))

	// Touching .used keeps a file from being pruned.
	inCache := fmt.Sprintf(`[ -x %[1]s ] && touch %[2]s/.used && [ "$(size %[1]s)" = %[3]d ] && case $(sum %[1]s) in (""|%[4]s) at=cache ;; esac`,
		cached, folder, p.size, p.hash)
	if r.Host.Via != hosts.ViaSlurm {
		return inCache
	}

	// The nodes of a cluster usually share a disk. A hard link keeps a file there that the next job may replace.
	isShared := fmt.Sprintf(`[ -x %[1]s ] && [ "$(sum %[1]s)" = %s ]`, original, p.hash)
	if p.isRebuilt {
		return fmt.Sprintf("%s && mkdir -p %s && ln %s %s 2>/dev/null\n%s", isShared, folder, original, cached, inCache)
	}
	return fmt.Sprintf("if %s; then at=original; else %s; fi", isShared, inCache)
}

var (
	errCutOff  = errors.New("interrupted")
	errDamaged = errors.New("arrived damaged")
)

// Put copies a file, and resumes a copy that was cut off, now or in an earlier run. unpack is the path of
// ringrun on the host, which decompresses; "" if it is not there yet.
func (r *Remote) Put(ctx context.Context, p File, unpack string, out *console.Printer) error {
	for try := 1; ; try++ {
		err := r.ship(ctx, p, unpack, out)
		if err == nil || ctx.Err() != nil || try == shipTries {
			return err
		}
		var full *diskFullError
		switch {
		case errors.As(err, &full) && unpack != "" && try == 1:
			if _, err2 := r.script(ctx, proc.Quote(unpack)+" _prune "+proc.Quote(r.Dir)); err2 != nil {
				return err
			}
		case errors.Is(err, errCutOff), errors.Is(err, errDamaged):
			out.Note("host %s: copy %s: %v; trying again", r.Host.Name, p.name(), err)
			if err := proc.Sleep(ctx, shipPause); err != nil {
				return err
			}
		default:
			return err
		}
	}
}

// ship is one attempt of Put. The copy has a temporary name until it is whole, because another launcher
// may do the same. See shipScript.
func (r *Remote) ship(ctx context.Context, p File, unpack string, out *console.Printer) error {
	f, err := p.open()
	if err != nil {
		return err
	}
	defer f.Close()
	return r.Login.Try(ctx, func() (*exec.Cmd, string, error) { return r.stream(ctx, f, p, unpack, out) })
}

// stream runs shipScript, and feeds it from f. Its results are those that Login.Try needs.
func (r *Remote) stream(ctx context.Context, f io.ReadSeeker, p File, unpack string, out *console.Printer) (*exec.Cmd, string, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	wait := r.Host.Patience(stallWait)
	stall := time.AfterFunc(wait, func() { cancel(fmt.Errorf("%w: no progress for %v", errCutOff, wait)) })
	defer stall.Stop()

	cmd := r.Login.Command(ctx, shipScript(p, r.Dir, unpack))
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return cmd, "", err
	}
	ready, ended := make(chan map[string]string, 1), make(chan struct{})
	var said answers
	said.onLine = func(key, _ string) {
		if key == "from" && len(ready) == 0 {
			ready <- maps.Clone(said.all)
		}
	}
	var stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &stderr
	fed := make(chan error, 1)
	go func() {
		defer stdin.Close()
		select {
		case has := <-ready:
			fed <- feed(f, p, has, r.Dir, stdin, out.Begin(p.name(), p.size, r.Host.Name, func() { stall.Reset(wait) }))
		case <-ended:
			fed <- nil
		}
	}()
	ran := proc.RunGuarded(cmd, r.guard)
	close(ended)

	err = shipResult(ctx, p, said.all, <-fed, ran, r.Login.stderrOf(ran, stderr.Bytes()))
	if errors.Is(context.Cause(ctx), errCutOff) { // it has stalled
		r.Login.suspect()
	}
	return cmd, stderr.String(), err
}

// feed sends the missing part of the file, compressed in the format that the script asked for.
func feed(f io.ReadSeeker, p File, said map[string]string, dir string, to io.Writer, c *console.Copying) error {
	defer c.End()
	from, err := strconv.ParseInt(said["from"], 10, 64)
	if err != nil || from < 0 || from > p.size {
		return fmt.Errorf("the host reports %q of %d bytes as received", said["from"], p.size)
	}
	if free, ok := freeOf(said["free"]); ok && free < p.size-from+spareBytes {
		return &diskFullError{dir: dir, free: free, want: p.size - from + spareBytes}
	}
	if _, err := f.Seek(from, io.SeekStart); err != nil {
		return err
	}
	c.Start(from)
	packed, err := compressor(said["unpack"], to)
	if err != nil {
		return err
	}
	if _, err = io.Copy(packed, io.TeeReader(f, c)); err == nil {
		err = packed.Close()
	}
	if err != nil {
		return fmt.Errorf("%w: %w", errCutOff, err)
	}
	return nil
}

// shipResult returns the result of a copy, from the answers of the script and the errors of feed and of ssh.
func shipResult(ctx context.Context, p File, said map[string]string, fed, ran error, stderr []byte) error {
	last := proc.LastLine(stderr)
	if last == "" && ran != nil {
		last = ran.Error()
	}
	switch {
	case said["done"] == p.hash:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case fed != nil && !errors.Is(fed, errCutOff):
		return fed
	case said["damaged"] != "":
		return fmt.Errorf("%w: length and SHA-256 are %s, expected %d %s", errDamaged, said["damaged"], p.size, p.hash)
	case diskFull(last):
		return &diskFullError{free: -1, why: last}
	case said["from"] == "": // before the first byte
		return errors.New(last)
	case last != "":
		return fmt.Errorf("%w: %s", errCutOff, last)
	}
	return errCutOff
}

// shipScript returns the script that receives a file on its standard input. The script prints:
//
//	free …       the last line of df for the folder
//	from N       it has N bytes from an interrupted copy
//	unpack WORD  the compression that it expects
//	done HASH    the file is complete
//	damaged N S  or: the file has the wrong length N or hash S
//
// The name of an unfinished copy has the host and the process that writes it. So a
// copy is resumed only if its writer has ended, even where hosts share the folder.
func shipScript(p File, dir, unpack string) string {
	how := `how=cat
if command -v gzip >/dev/null 2>&1; then how=gzip; fi`
	if unpack != "" {
		how = "how=zstd"
	}
	to := p.In(dir)
	return sumFunc + fmt.Sprintf(`
umask 077
to=%s want=%d hash=%s
mkdir -p %s && cd %s || exit 1
here=$(uname -n)
new=$to.part.$here.$$
for f in "$to.part.$here."*; do
	[ -f "$f" ] || continue
	kill -0 "${f##*.}" 2>/dev/null || mv -f "$f" "$new"
done
[ -f "$new" ] && [ "$(size "$new")" -le $want ] || : > "$new" || exit 1
%s
room() { df -Pk . 2>/dev/null | tail -n 1; }
say() { echo "%s$*"; }
say free "$(room)"
say unpack $how
say from "$(size "$new")"
case $how in
zstd) %s _unpack >> "$new" ;;
gzip) gzip -dc >> "$new" ;;
*) cat >> "$new" ;;
esac
got=$(size "$new")
sum=
[ "$got" -ge $want ] && sum=$(sum "$new")
if [ "$got" = $want ] && [ "${sum:-$hash}" = $hash ]; then
	chmod 700 "$new" && mv -f "$new" "$to" && : > .used && say done $hash
elif [ "$got" -ge $want ]; then
	rm -f "$new"
	say damaged "$got" "$sum"
else # an empty file helps nobody, nor one that fills the disk
	set -- $(room)
	if [ "$got" = 0 ] || [ "${4:-9999}" -lt 1024 ] 2>/dev/null; then rm -f "$new"; fi
fi
exit 0`, proc.Quote(to), p.size, p.hash, proc.Quote(path.Dir(to)), proc.Quote(path.Dir(to)), how, Marker, proc.Quote(unpack))
}

// compressor returns a writer that compresses at the fastest level: on a network of some gigabits per second
// that costs nothing, and on a slower one it halves the time.
func compressor(how string, w io.Writer) (io.WriteCloser, error) {
	switch how {
	case "zstd":
		return zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	case "gzip":
		return gzip.NewWriterLevel(w, gzip.BestSpeed)
	case "cat":
		return asIs{w}, nil
	}
	return nil, fmt.Errorf("the host asks for an unknown compression format, %q", how)
}

type asIs struct{ io.Writer }

func (asIs) Close() error { return nil }

// RunUnpack decompresses standard input. It is the hidden command _unpack, on a host that has ringrun
// already.
func RunUnpack() error {
	d, err := zstd.NewReader(os.Stdin, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return err
	}
	defer d.Close()
	_, err = io.Copy(os.Stdout, d)
	return err
}

// spareBytes is what a disk must have left after a copy.
const spareBytes = 1 << 20

// A diskFullError reports that a file does not fit on the host's disk.
type diskFullError struct {
	dir        string
	free, want int64  // free is -1 if it is not known
	why        string // the host's message, if free is -1
}

func (e *diskFullError) Error() string {
	if e.free < 0 {
		return e.why
	}
	return fmt.Sprintf("the disk with %s has %s left, and %s are needed", e.dir, console.Size(e.free), console.Size(e.want))
}

// diskFull reports whether an error message means a full disk or an exceeded quota.
func diskFull(text string) bool {
	text = strings.ToLower(text)
	return strings.Contains(text, "no space left") || strings.Contains(text, "quota exceeded")
}

// freeOf returns the available bytes in the last line of df -Pk: device, blocks, used, available, …
func freeOf(line string) (free int64, ok bool) {
	f := strings.Fields(line)
	for i, w := range f { // the name of a device may have spaces
		if strings.HasSuffix(w, "%") && i >= 3 {
			kilobytes, err := strconv.ParseInt(f[i-1], 10, 64)
			return kilobytes << 10, err == nil && kilobytes >= 0
		}
	}
	return 0, false
}

// withRemedy adds advice to an error from copying, unless the error has some already.
func withRemedy(host string, err error) error {
	var full *diskFullError
	switch {
	case errors.As(err, new(*doctor.Trouble)):
		return err
	case errors.As(err, &full) && full.free >= 0:
		return fmt.Errorf("%w: make room there, or name a directory on another disk: -cache DIR", err)
	}
	if t := doctor.Explain(host, err.Error()); t != nil {
		return t
	}
	return err
}
