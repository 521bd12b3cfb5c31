package backup

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

// A host has a working directory and a store.
type host struct {
	testing.TB
	Sender
	dir, store string
	target     Target
}

func newHost(t testing.TB, sharesDisk bool) *host {
	h := &host{TB: t, dir: t.TempDir(), store: filepath.Join(t.TempDir(), "backup")}
	evidence := Evidence{Record: h.store + ".record", Roots: []string{h.dir}}
	h.check(os.WriteFile(evidence.Record, nil, 0o600))
	h.Sender = Sender{Record: evidence.Open(), Ignores: func(path string) bool { return filepath.Base(path) == "audit" }}

	store := Store{h.store, evidence.Open()}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !sharesDisk {
			r.URL.RawQuery = "path=&" + r.URL.RawQuery
		}
		store.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	h.target = Target{Host: server.URL, URL: server.URL, Client: server.Client()}
	return h
}

func (h *host) check(err error) {
	h.Helper()
	if err != nil {
		h.Fatal(err)
	}
}

func (h *host) path(name string) string { return filepath.Join(h.dir, name) }

// tick waits until the clock of the disk has advanced, and returns its time.
func (h *host) tick() time.Time {
	for before := time.Now(); ; {
		h.check(os.WriteFile(h.path(".clock"), []byte("."), 0o600))
		info, err := os.Stat(h.path(".clock"))
		h.check(err)
		if info.ModTime().After(before) {
			return info.ModTime()
		}
	}
}

// writeUnreported writes some files as another program would.
func (h *host) writeUnreported(text string, names ...string) {
	for _, name := range names {
		h.check(os.MkdirAll(filepath.Dir(h.path(name)), 0o700))
		h.check(os.WriteFile(h.path(name), []byte(text), 0o600))
	}
}

func (h *host) write(text string, names ...string) {
	h.writeUnreported(text, names...)
	for _, name := range names {
		h.Record.AddFile(h.path(name))
	}
}

func (h *host) saveBy(write func()) {
	began := h.tick()
	write()
	h.pending = append(h.pending, pendingSave{period{began, time.Now()}, 1})
	h.tick()
}

func (h *host) save(text string, names ...string) { h.saveBy(func() { h.write(text, names...) }) }

func (h *host) sendTo(other *host) {
	h.Helper()
	h.Search()
	h.check(h.Send(h.Context(), other.target))
}

// holds checks the names and the contents of all copies.
func (h *host) holds(want ...string) {
	h.Helper()
	var got []string
	for path := range Files([]string{h.store}, time.Now().Add(time.Hour)) {
		text, err := os.ReadFile(path)
		h.check(err)
		got = append(got, fmt.Sprintf("%s=%s", NameOf(path, h.store), text))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		h.Errorf("the backup has %q, want %q", got, want)
	}
}

// A pair is a host that saves and one that keeps the copies.
type pair struct {
	*host
	other *host
}

func newPair(t testing.TB, sharesDisk bool) *pair {
	return &pair{newHost(t, sharesDisk), newHost(t, sharesDisk)}
}

// expect sends the files, and checks the copies.
func (p *pair) expect(want ...string) {
	p.Helper()
	p.sendTo(p.other)
	p.other.holds(want...)
}

func TestBackupFollowsTheSaves(t *testing.T) {
	p := newPair(t, false)
	p.write("data", "before")
	p.save("1", "out/best", "epoch 1", "audit")
	p.write("data", "between")
	p.save("", "done")
	p.write("data", "after")
	p.expect("done=", "epoch 1=1", "out/best=1")

	p.save("2", "out/best", "epoch 2")
	p.check(os.Remove(p.path("epoch 1")))
	p.expect("done=", "epoch 2=2", "out/best=2")

	// The other host is lost, and a third one takes its place.
	p.other = newHost(t, false)
	p.expect("done=", "epoch 2=2", "out/best=2")
}

func TestSharedDiskNeedsNoCopy(t *testing.T) {
	p := newPair(t, true)
	p.save("1", "model")
	p.expect()
}

func TestOldSavesAreDroppedWhole(t *testing.T) {
	p := newPair(t, false)
	for i := range 9 {
		p.save("", fmt.Sprint(i, "/first"), fmt.Sprint(i, "/second"))
	}
	p.Search()

	for size, saves := range map[int64]int{1: 9, keptBytes/11 + 1: 6, keptBytes: keptSaves} {
		for _, f := range p.files {
			f.size = size
		}
		if kept, _ := p.choose(); len(kept) != 2*saves || kept[0].name[0] != '8' {
			t.Errorf("of files with %d bytes, %d are kept from %s on, want the last %d", size, len(kept), kept[0].name, 2*saves)
		}
	}
}

func TestFailedUploadKeepsTheEarlierCopy(t *testing.T) {
	p := newPair(t, false)
	p.save("1", "model")
	p.expect("model=1")

	if p.other.target.ask(t.Context(), http.MethodPut, description{name: "model", size: 9}, strings.NewReader("half")) == nil {
		t.Error("half a file was accepted")
	}
	err := p.other.target.send(t.Context(), description{name: "model", size: 1 << 61})
	if runtime.GOOS == "linux" && !strings.Contains(fmt.Sprint(err), "MB free") {
		t.Errorf("a huge file gives %v", err)
	}
	p.expect("model=1")
}

// FuzzDescription checks that no request leads out of the store.
func FuzzDescription(f *testing.F) {
	for _, name := range []string{"a/b", "../a", "/a", "a/..", ".", ""} {
		f.Add("size=1&modified=1&name=" + name)
	}
	f.Fuzz(func(t *testing.T, text string) {
		query, _ := url.ParseQuery(text)
		d, err := parseDescription(query)
		if err == nil && (d.size < 0 || !strings.HasPrefix(filepath.ToSlash(filepath.Join("store", d.name)), "store/")) {
			t.Errorf("accepted: %+v", d)
		}
	})
}
