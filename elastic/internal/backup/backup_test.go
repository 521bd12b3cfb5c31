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

// A pair is a host that saves and one that keeps the copies.
type pair struct {
	*testing.T
	Sender
	store  string
	target Target
	clock  time.Time
}

func newPair(t *testing.T, sharesDisk bool) *pair {
	p := &pair{T: t, store: filepath.Join(t.TempDir(), "backup"), clock: time.Unix(1e9, 0)}
	p.Sender = Sender{Roots: []string{t.TempDir()}, Ignores: func(path string) bool { return filepath.Base(path) == "audit" }}

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !sharesDisk {
			r.URL.RawQuery = "path=&" + r.URL.RawQuery
		}
		Store(p.store).ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	p.target = Target{Host: "b", URL: server.URL, Client: server.Client()}
	return p
}

func (p *pair) check(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

// write writes some files, a minute after the last ones.
func (p *pair) write(text string, names ...string) {
	p.clock = p.clock.Add(time.Minute)
	for _, name := range names {
		path := filepath.Join(p.Roots[0], name)
		p.check(os.MkdirAll(filepath.Dir(path), 0o700))
		p.check(os.WriteFile(path, []byte(text), 0o600))
		p.check(os.Chtimes(path, p.clock, p.clock))
	}
}

func (p *pair) save(text string, names ...string) {
	p.write(text, names...)
	p.Saved(p.clock, p.clock.Add(time.Second))
}

// expect sends the files, and checks the names and the contents of all copies.
func (p *pair) expect(want ...string) {
	p.Helper()
	p.check(p.Send(p.Context(), p.target))

	var got []string
	for path := range Files([]string{p.store}, time.Now().Add(time.Hour)) {
		text, err := os.ReadFile(path)
		p.check(err)
		got = append(got, fmt.Sprintf("%s=%s", NameOf(path, p.store), text))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		p.Errorf("the backup has %q, want %q", got, want)
	}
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
	p.check(os.Remove(filepath.Join(p.Roots[0], "epoch 1")))
	p.expect("done=", "epoch 2=2", "out/best=2")

	// The other host is lost, and a third one takes its place.
	p.check(os.RemoveAll(p.store))
	p.target.Host = "c"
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
	p.search()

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

	if p.target.ask(t.Context(), http.MethodPut, description{name: "model", size: 9}, strings.NewReader("half")) == nil {
		t.Error("half a file was accepted")
	}
	err := p.target.send(t.Context(), description{name: "model", size: 1 << 61})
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
