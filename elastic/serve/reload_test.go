package serve

import (
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/ringrun/ringrun/elastic/safetensors"
)

// awaitPolls lets enough virtual time pass for the server to notice and load a file.
func awaitPolls() {
	time.Sleep(5 * DefaultPollInterval)
	synctest.Wait()
}

func expectFactor(t *testing.T, s *Server, factor int) {
	t.Helper()
	w := call(s, "POST", inferPath, requestFor(1))
	expect(t, w, 200, fmt.Sprintf(`"data":[%d]`, factor))
	expect(t, w, 200, versionOf(fmt.Sprint(factor, " 1")))
}

func TestChangeWithSameSizeAndTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{})
		before, err := os.Stat(s.config.Path)
		must(t, err)

		must(t, os.WriteFile(s.config.Path, []byte("3 1"), 0o600))
		must(t, os.Chtimes(s.config.Path, before.ModTime(), before.ModTime()))
		awaitPolls()
		expectFactor(t, s, 3)
	})
}

func TestSwappedSymlink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{})
		for factor := 3; factor <= 4; factor++ {
			target := fmt.Sprint(s.config.Path, factor)
			replaceFile(t, target, fmt.Sprint(factor, " 1"))
			must(t, os.Symlink(target, target+".link"))
			must(t, os.Rename(target+".link", s.config.Path))

			awaitPolls()
			expectFactor(t, s, factor)
		}
	})
}

// Every intermediate state of the file is a valid model here, and none of them may be served.
func TestFileIsNotLoadedWhileItIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{})
		for factor := 10; factor <= 20; factor++ {
			must(t, os.WriteFile(s.config.Path, fmt.Append(nil, factor, " 1"), 0o600))
			time.Sleep(DefaultPollInterval * 71 / 100)
			expectFactor(t, s, 2)
		}

		awaitPolls()
		expectFactor(t, s, 20)
		expectMetric(t, s, "load_failures_total", 0)
	})
}

func TestFrequentRenamesDoNotPreventLoading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{})
		for factor := 10; factor < 20; factor++ {
			replaceFile(t, s.config.Path, fmt.Sprint(factor, " 1"))
			time.Sleep(DefaultPollInterval * 3 / 10)
		}
		expectFactor(t, s, 13) // the contents at the first poll
	})
}

func TestDamagedFilesAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		s := start(t, Config{Logger: newLogger(&log)})
		causes := map[string]string{"": "EOF", "3": "EOF", "NaN 1": "computed NaN", "3 2": "clients expect", "panic": "Load panicked"}
		for contents := range causes {
			must(t, os.WriteFile(s.config.Path, []byte(contents), 0o600))
			awaitPolls()
			expectFactor(t, s, 2)
		}

		must(t, os.Remove(s.config.Path))
		awaitPolls()
		expectFactor(t, s, 2)
		expectMetric(t, s, "load_failures_total", len(causes)+1)

		replaceFile(t, s.config.Path, "3 1")
		awaitPolls()
		expectFactor(t, s, 3)

		s.Close()
		for _, cause := range causes {
			if !strings.Contains(log.String(), cause) {
				t.Errorf("the log lacks %q:\n%s", cause, &log)
			}
		}
	})
}

func TestShardedModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		writeShard := func(name, text string) {
			metadata := map[string]string{name: "1", name + name: "2"}
			must(t, safetensors.WriteFile(filepath.Join(dir, name), metadata, safetensors.Of(name, []byte(text))))
		}
		writeShard("a", "2")
		writeShard("b", " 1")
		index := filepath.Join(dir, "m.safetensors.index.json")
		replaceFile(t, index, `{"weight_map": {"a": "a", "b": "b"}}`)

		load := func(contents []byte) (Model, error) { return loadFactor(contents[len(contents)-3:]) }
		byIndex := start(t, Config{Path: index, Load: load})
		byDirectory := start(t, Config{Path: dir, Load: load})

		writeShard("a", "7")
		awaitPolls()
		expect(t, call(byIndex, "POST", inferPath, requestFor(1)), 200, "[7]")
		expect(t, call(byDirectory, "POST", inferPath, requestFor(1)), 200, byIndex.Version())
	})
}

func TestHundredReplacementsUnderLoad(t *testing.T) {
	s := start(t, Config{PollInterval: time.Millisecond, CacheBytes: 1000})
	web := httptest.NewServer(s)
	defer web.Close()

	var clients sync.WaitGroup
	var stop atomic.Bool
	var answeredBy sync.Map // the factors that clients have seen
	for client := range 8 {
		c := dial(t, web.Listener)
		clients.Go(func() {
			for x := client + 1; !stop.Load(); {
				c.send(requestFor(float32(x)), 0)
				status, body := c.receive()
				factor := gjson.Get(body, "outputs.0.data.0").Num / float64(x)
				if status != 200 || gjson.Get(body, "model_version").Str != versionOf(fmt.Sprint(factor, " 1")) {
					t.Errorf("%d gives %d %s", x, status, body)
					return
				}
				answeredBy.Store(int(factor), true)
			}
		})
	}
	defer clients.Wait()
	defer stop.Store(true)

	for factor := 101; factor <= 200; factor++ {
		replaceFile(t, s.config.Path, fmt.Sprint(factor, " 1"))
		await(func() bool {
			_, seen := answeredBy.Load(factor)
			return seen || t.Failed()
		})
	}
	expectMetric(t, s, "loads_total", 101)
}
