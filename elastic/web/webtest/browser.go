// Package webtest drives a headless Chromium over the DevTools protocol, to test the page of package web.
//
// This package serves ringrun itself. Training programs do not need to import it.
package webtest

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
)

// ShotsEnv is the environment variable that names the folder for screenshots.
const ShotsEnv = "RINGRUN_TEST_SHOTS"

const timeout = 2 * time.Minute // timeout of every operation

// A Browser is a headless Chromium process with one tab. Its methods fail the test on error.
type Browser struct {
	t       testing.TB
	pipe    *pipe
	console chan consoleLine
	loaded  chan struct{} // signals each page load
	marks   int
}

// A consoleLine is a message on the browser's console.
type consoleLine struct{ kind, text string }

// Open starts a Chromium, or skips the test if none is installed or with -short. At the end of the test
// it closes the browser, and fails the test if there are Complaints.
func Open(t testing.TB) *Browser {
	t.Helper()
	if testing.Short() {
		t.Skip("the page is not tried in a browser with -short")
	}
	exe := find()
	if exe == "" {
		t.Skip("no Chromium is installed: the page is not tried in a browser")
	}
	b := &Browser{t: t, console: make(chan consoleLine, 1000), loaded: make(chan struct{}, 100)}
	cmd := exec.Command(exe, "--headless", "--remote-debugging-pipe", "--no-sandbox", "--disable-gpu", "--user-data-dir="+t.TempDir(),
		"--window-size=1400,1000", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--disable-extensions", "--disable-quic", "--disable-dev-shm-usage", "--disable-background-timer-throttling", "--hide-scrollbars", "about:blank")
	var err error
	if b.pipe, err = start(cmd, b.onEvent); err != nil {
		t.Fatalf("browser: %v", err)
	}
	t.Cleanup(func() {
		gone := time.AfterFunc(timeout, func() { _ = cmd.Process.Kill() })
		b.pipe.session = ""
		_ = b.pipe.do("Browser.close", nil, nil) // it may exit before it answers
		b.pipe.to.Close()
		_ = cmd.Wait() // the exit status is irrelevant
		gone.Stop()
	})
	b.attach()
	t.Cleanup(func() {
		for _, c := range b.Complaints() {
			t.Errorf("the browser complains: %s", c)
		}
	})
	return b
}

// attach opens a page, to which all further commands go.
func (b *Browser) attach() {
	b.t.Helper()
	var page struct {
		TargetID  string `json:"targetId"`
		SessionID string `json:"sessionId"`
	}
	b.do("Target.createTarget", map[string]any{"url": "about:blank"}, &page)
	b.do("Target.attachToTarget", map[string]any{"targetId": page.TargetID, "flatten": true}, &page)
	b.pipe.session = page.SessionID
	for _, domain := range []string{"Page", "Runtime", "Log"} {
		b.do(domain+".enable", nil, nil)
	}
}

// onEvent forwards page loads and console messages to their channels.
func (b *Browser) onEvent(m message) {
	var p struct {
		Type string `json:"type"`
		Args []struct {
			Value       any    `json:"value"`
			Description string `json:"description"`
		} `json:"args"`
		Entry struct {
			Level, Text, URL string
		} `json:"entry"`
		ExceptionDetails json.RawMessage `json:"exceptionDetails"`
	}
	if err := json.Unmarshal(m.Params, &p); err != nil {
		p.Type, p.Entry.Text = "error", err.Error()
	}
	switch m.Method {
	case "Page.loadEventFired":
		b.loaded <- struct{}{}
	case "Runtime.exceptionThrown":
		b.console <- consoleLine{"error", string(p.ExceptionDetails)}
	case "Log.entryAdded":
		b.console <- consoleLine{p.Entry.Level, p.Entry.Text + " " + p.Entry.URL}
	case "Runtime.consoleAPICalled":
		var words []string
		for _, a := range p.Args {
			if a.Value == nil {
				a.Value = a.Description
			}
			words = append(words, fmt.Sprint(a.Value))
		}
		b.console <- consoleLine{p.Type, strings.Join(words, " ")}
	}
}

func find() string {
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome", "google-chrome-stable"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

// Complaints returns the console's errors and warnings since the last call. It logs a marker and reads up
// to it, so that it misses none in flight.
func (b *Browser) Complaints() []string {
	b.t.Helper()
	b.marks++
	mark := fmt.Sprintf("mark %d", b.marks)
	b.Eval(fmt.Sprintf("console.log(%q) || true", mark))
	var all []string
	for late := time.After(timeout); ; {
		select {
		case m := <-b.console:
			switch {
			case m.text == mark:
				return all
			case m.kind == "error", m.kind == "warning", m.kind == "assert":
				all = append(all, m.text)
			}
		case <-late:
			b.t.Fatalf("the console of the browser says nothing for %v", timeout)
		}
	}
}

// Go navigates to url and waits until the page has loaded.
func (b *Browser) Go(url string) {
	b.t.Helper()
	for len(b.loaded) > 0 {
		<-b.loaded
	}
	var went struct {
		ErrorText string `json:"errorText"`
	}
	b.do("Page.navigate", map[string]any{"url": url}, &went)
	if went.ErrorText != "" {
		b.t.Fatalf("browser: open %s: %s", url, went.ErrorText)
	}
	select {
	case <-b.loaded:
	case <-time.After(timeout):
		b.t.Fatalf("browser: %s is not complete within %v", url, timeout)
	}
}

// Click clicks the first element that matches a CSS selector.
func (b *Browser) Click(selector string) {
	b.t.Helper()
	var at []float64
	b.eval(fmt.Sprintf(`(() => {
		const e = document.querySelector(%q)
		e.scrollIntoView({block: 'center'})
		const r = e.getBoundingClientRect()
		return [r.x + r.width / 2, r.y + r.height / 2]
	})()`, selector), &at)
	for _, kind := range []string{"mousePressed", "mouseReleased"} {
		b.do("Input.dispatchMouseEvent", map[string]any{"type": kind, "x": at[0], "y": at[1], "button": "left", "clickCount": 1}, nil)
	}
}

// Eval reports whether a JavaScript expression is true.
func (b *Browser) Eval(expression string) (is bool) {
	b.t.Helper()
	b.eval(expression, &is)
	return is
}

// Text returns the visible text of the page.
func (b *Browser) Text() (text string) {
	b.t.Helper()
	b.eval("document.body.innerText", &text)
	return text
}

func (b *Browser) eval(expression string, value any) {
	b.t.Helper()
	var r struct {
		Result struct {
			Value json.RawMessage `json:"value"`
		} `json:"result"`
		ExceptionDetails json.RawMessage `json:"exceptionDetails"`
	}
	b.do("Runtime.evaluate", map[string]any{"expression": expression, "returnByValue": true}, &r)
	if r.ExceptionDetails != nil {
		b.t.Fatalf("browser: %s: %s", expression, r.ExceptionDetails)
	}
	if err := json.Unmarshal(r.Result.Value, value); err != nil {
		b.t.Fatalf("browser: %s: %s: %v", expression, r.Result.Value, err)
	}
}

// Until waits until a JavaScript expression is true, and returns how long that took.
func (b *Browser) Until(expression string) time.Duration {
	b.t.Helper()
	began := time.Now()
	for look := time.Tick(20 * time.Millisecond); !b.Eval(expression); <-look {
		if time.Since(began) > timeout {
			b.t.Fatalf("never true: %s; the page says\n%s", expression, b.Text())
		}
	}
	return time.Since(began)
}

// Scheme sets the preferred colour scheme: "light" or "dark".
func (b *Browser) Scheme(scheme string) {
	b.t.Helper()
	wanted := []map[string]string{{"name": "prefers-color-scheme", "value": scheme}}
	b.do("Emulation.setEmulatedMedia", map[string]any{"features": wanted}, nil)
}

// Width sets the width of the viewport; 0 restores the default.
func (b *Browser) Width(pixels int) {
	b.t.Helper()
	b.do("Emulation.setDeviceMetricsOverride", map[string]any{"width": pixels, "height": 0, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// Shot saves a screenshot of the whole page, if ShotsEnv names a folder.
func (b *Browser) Shot(name string) {
	b.t.Helper()
	dir := os.Getenv(ShotsEnv)
	if dir == "" {
		return
	}
	var picture struct {
		Data []byte `json:"data"`
	}
	b.do("Page.captureScreenshot", map[string]any{"captureBeyondViewport": true}, &picture)
	if err := os.WriteFile(filepath.Join(dir, name+".png"), picture.Data, 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// do sends a command, and fails the test if it fails.
func (b *Browser) do(method string, params map[string]any, result any) {
	b.t.Helper()
	if err := b.pipe.do(method, params, result); err != nil {
		b.t.Fatalf("browser: %v", err)
	}
}

// FreePorts returns the first of n consecutive ports of 127.0.0.1 that are free now. They are below the
// ephemeral range, so the system gives none of them away before the test uses it.
func FreePorts(t testing.TB, n int) (first int) {
	t.Helper()
	for range 100 {
		first = 10_000 + rand.IntN(20_000)
		if free(first, n) {
			return first
		}
	}
	t.Fatalf("no %d free ports in a row", n)
	return 0
}

func free(first, n int) bool {
	// A child that another test forks meanwhile would hold these ports until its exec. Other systems take this lock
	// themselves for each socket.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}

	for port := first; port < first+n; port++ {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			return false
		}
		defer l.Close()
	}
	return true
}
