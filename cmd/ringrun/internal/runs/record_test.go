package runs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/blackbox"
)

func TestRecords(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "runs")
	r := Records{Dirs: []string{dir}}
	secret := []byte("sixteen bytes ok")
	remove, err := r.Put("127.0.0.1:4000", secret)
	if err != nil {
		t.Fatal(err)
	}
	remove6, err := r.Put("[::1]:4000", secret)
	if err != nil {
		t.Fatal(err)
	}
	for addr, want := range map[string]bool{"127.0.0.1:4000": true, "localhost:4000": true, "[::1]:4000": true, "127.0.0.1:4001": false, "x": false} {
		if got, ok := r.find(addr); ok != want || ok && !bytes.Equal(got, secret) {
			t.Errorf("find(%q) = %q, %v; want %v", addr, got, ok, want)
		}
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, name := range files {
		if st, err := os.Stat(name); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v; want mode 0600", name, st.Mode(), err)
		}
	}
	remove()
	remove6()
	if files, _ := filepath.Glob(filepath.Join(dir, "*")); len(files) > 0 {
		t.Errorf("left: %q", files)
	}
}

// A launcher that was killed leaves its records behind, without a lock. The port
// may belong to another run by now.
func TestStaleRecords(t *testing.T) {
	dir := t.TempDir()
	r := Records{Dirs: []string{dir}}
	if err := os.Chmod(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	stale := func(addr string) string {
		name := recordFile(dir, addr)
		if err := os.WriteFile(name, []byte(`{"addr":"`+addr+`","secret":"AAAA"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	found, swept := stale("127.0.0.1:1"), stale("127.0.0.1:2")
	if secret, ok := r.find("127.0.0.1:1"); ok {
		t.Errorf("find returns the stale %q", secret)
	}
	remove, err := r.Put("127.0.0.1:3", make([]byte, minSecret))
	if err != nil {
		t.Fatal(err)
	}
	defer remove()
	for _, name := range []string{found, swept} {
		if _, err := os.Stat(name); !os.IsNotExist(err) {
			t.Errorf("%s is still there", name)
		}
	}
	if _, ok := r.find("127.0.0.1:3"); !ok {
		t.Error("the live record is gone")
	}
}

// The folder may be shared by several machines, and outlive a restart of one.
func TestRecordsOfOtherMachines(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	own, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		rec         record
		found, left bool
	}{
		{record{Host: own, Boot: blackbox.Boot()}, true, true},
		{record{}, true, true}, // of an older release
		{record{Host: own, Boot: "before"}, false, false},
		{record{Host: "another", Boot: "before"}, false, true}, // a loopback address there
	} {
		tt.rec.Addr, tt.rec.Secret, tt.rec.Kept = l.Addr().String(), make([]byte, minSecret), true
		r := Records{Dirs: []string{t.TempDir()}}
		name := recordFile(r.Dirs[0], tt.rec.Addr)
		text, err := json.Marshal(tt.rec)
		if err == nil {
			err = os.WriteFile(name, text, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		_, found := r.find(tt.rec.Addr)
		_, gone := os.Stat(name)
		if found != tt.found || (gone == nil) != tt.left {
			t.Errorf("%+v: found %v, left %v; want %v, %v", tt.rec, found, gone == nil, tt.found, tt.left)
		}
	}
}

func TestRecordsAreAPrivateMatter(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	open := Records{Dirs: []string{dir}}
	if _, err := open.Put("127.0.0.1:1", nil); err == nil || !strings.Contains(err.Error(), "accessible to other users (mode 0755") {
		t.Errorf("put into a folder that others can read: %v", err)
	}
	both := Records{Dirs: []string{dir, filepath.Join(t.TempDir(), "runs")}}
	remove, err := both.Put("127.0.0.1:1", make([]byte, minSecret))
	if err != nil {
		t.Fatal(err)
	}
	defer remove()
	if _, ok := both.find("127.0.0.1:1"); !ok {
		t.Error("the second folder was not used")
	}
}

func TestRunFollowsFromSecret(t *testing.T) {
	a, b := Credential{Secret: []byte("a")}, Credential{Secret: []byte("b")}
	if a.Run() != (Credential{Secret: []byte("a")}).Run() || a.Run() == b.Run() || len(a.Run()) != 8 {
		t.Errorf("runs %q and %q", a.Run(), b.Run())
	}
}

// Only the boxes of the last runs stay, and those of runs that go on.
func TestOldBoxes(t *testing.T) {
	t.Setenv("XDG_STATE_HOME", t.TempDir())
	begin := time.Now().Add(-time.Hour)
	var dirs []string
	for i := range keptRuns + 3 {
		dir, err := BoxFolder(fmt.Sprint("run", i))
		if err != nil || os.MkdirAll(dir, 0o700) != nil {
			t.Fatal(err)
		}
		if i == 0 { // a peer of the oldest runs: this process
			h := blackbox.Header{ID: "p0", Boot: blackbox.Boot(), PID: os.Getpid()}
			h.Start, _, _ = blackbox.StartOf(h.PID)
			b, err := blackbox.Create(dir, h)
			if err != nil {
				t.Fatal(err)
			}
			defer b.Close()
		}
		at := begin.Add(time.Duration(i) * time.Minute)
		if err := os.Chtimes(dir, at, at); err != nil {
			t.Fatal(err)
		}
		dirs = append(dirs, dir)
	}
	if err := os.WriteFile(filepath.Join(filepath.Dir(dirs[1]), "worker-0.log"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if dir := BoxesFor("new"); !IsFolder(dir) {
		t.Errorf("no folder %s", dir)
	}
	for i, dir := range dirs {
		if _, _, onLinux := blackbox.StartOf(os.Getpid()); i == 0 && !onLinux {
			continue
		}
		if want := i == 0 || i > 3; IsFolder(dir) != want {
			t.Errorf("run %d: there is %v, want %v", i, !want, want)
		}
	}
	if IsFolder(filepath.Dir(dirs[2])) || !IsFolder(filepath.Dir(dirs[1])) {
		t.Error("the folder of an old run goes with its boxes, if there is nothing else in it")
	}
}
