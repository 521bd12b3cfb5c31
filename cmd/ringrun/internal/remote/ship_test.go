package remote

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestFreeOf(t *testing.T) {
	for line, want := range map[string]int64{
		"/dev/sda1  1000 500 500 50% /": 500 << 10, "my disk  1000 990 10 99% /mnt/a b": 10 << 10,
		"": -1, "a b 5%": -1, "x 1 2 many 5% /": -1, "x 1 2 -3 5% /": -1,
	} {
		if got, ok := freeOf(line); ok != (want >= 0) || ok && got != want {
			t.Errorf("freeOf(%q) = %d, %v; want %d", line, got, ok, want)
		}
	}
}

func TestShipped(t *testing.T) {
	p := File{Path: "/x/prog", hash: "abc", size: 10}
	over, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("all is over"))
	for _, tt := range []struct {
		ctx    context.Context
		said   map[string]string
		fed    error
		ran    error
		stderr string
		want   string
	}{
		{said: map[string]string{"from": "0", "done": "abc"}, ran: errors.New("exit status 255"), want: "<nil>"},
		{ctx: over, want: "all is over"},
		{said: map[string]string{"from": "0"}, stderr: "cat: write error: No space left on device\n", fed: fmt.Errorf("%w: EPIPE", errCutOff),
			want: "cat: write error: No space left on device: the disk of its cache directory is full, or has no inode free; free some space; or name a directory on a larger disk: -cache DIR"},
		{stderr: "mkdir: cannot create directory '/root': Read-only file system", want: "mkdir: cannot create directory '/root': Read-only file system: " +
			"the file system of its cache directory cannot be written; mount -o remount,rw there; or name another directory: -cache DIR"},
		{said: map[string]string{"from": "4"}, stderr: "timed out", want: "interrupted: timed out"},
		{said: map[string]string{"from": "4"}, want: "interrupted"},
		{ran: errors.New("exit status 1"), want: "exit status 1"},
	} {
		if tt.ctx == nil {
			tt.ctx = t.Context()
		}
		err := shipResult(tt.ctx, p, tt.said, tt.fed, tt.ran, []byte(tt.stderr))
		if err != nil {
			err = withRemedy("a", err)
		}
		if fmt.Sprint(err) != tt.want {
			t.Errorf("shipped(%v, %v, %v, %q) = %v; want %s", tt.said, tt.fed, tt.ran, tt.stderr, err, tt.want)
		}
	}
}

// Copies that nobody has used for long go, then the oldest, but none that is in
// use, however old.
func TestPruneCache(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	put := func(name string, age time.Duration) string {
		file := filepath.Join(dir, strings.Repeat(name, 64), "prog")
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		for _, f := range []string{file, filepath.Join(filepath.Dir(file), lockName)} {
			if err := os.WriteFile(f, make([]byte, 500), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(f, now.Add(-age), now.Add(-age)); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.Chtimes(filepath.Dir(file), now.Add(-age), now.Add(-age)); err != nil {
			t.Fatal(err)
		}
		return file
	}
	const day = 24 * time.Hour
	put("a", time.Minute)
	put("b", 2*day)
	put("c", 3*day)
	put("d", 20*day)
	used := put("e", 4*day)
	put("r", 99*day)
	names := func() string {
		entries, err := os.ReadDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		var all []string
		for _, e := range entries {
			all = append(all, e.Name()[:1])
		}
		slices.Sort(all)
		return strings.Join(all, "")
	}
	held := holdCached([]string{used})
	for _, tt := range []struct {
		limit int64
		want  string
	}{{1 << 30, "abcer"}, {2500, "aber"}, {0, "aer"}} {
		if err := os.Chtimes(filepath.Join(filepath.Dir(used), lockName), now.Add(-4*day), now.Add(-4*day)); err != nil {
			t.Fatal(err)
		}
		if err := PruneCache(dir, now, cacheDays, tt.limit); err != nil {
			t.Fatal(err)
		}
		if got := names(); got != tt.want {
			t.Errorf("limit %d: %s is left, want %s", tt.limit, got, tt.want)
		}
	}
	for _, f := range held {
		f.Close()
	}
	if err := PruneCache(dir, now, 0, 0); err != nil {
		t.Fatal(err)
	}
	if got := names(); got != "ar" {
		t.Errorf("nobody uses it any more: %s is left, want ar", got)
	}
}
