// Package webtest drives a headless Chromium through chromedp, to test the page of package web.
//
// This package serves ringrun itself. Training programs do not need to import it.
package webtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

// ShotsEnv is the environment variable that names the folder for screenshots.
const ShotsEnv = "RINGRUN_TEST_SHOTS"

const timeout = 2 * time.Minute // of every operation

// A Browser is a headless Chromium process with one tab. Its methods fail the test on error.
type Browser struct {
	t       testing.TB
	tab     context.Context // chromedp knows a tab by its context
	console chan chromedp.ConsoleMessage
	marks   int
}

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

	options := slices.Concat(chromedp.DefaultExecAllocatorOptions[:], []chromedp.ExecAllocatorOption{
		chromedp.ExecPath(exe), chromedp.WindowSize(1400, 1000), chromedp.DisableGPU,
		chromedp.Flag("disable-component-update", true), chromedp.Flag("disable-quic", true),
	})
	process, kill := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(kill)
	tab, closeTab := chromedp.NewContext(process)
	t.Cleanup(closeTab)

	// The first use starts the browser, which then lives as long as that context. So this one has no timeout.
	b := &Browser{t: t, tab: tab, console: make(chan chromedp.ConsoleMessage)}
	if err := chromedp.Do(tab); err != nil {
		t.Fatalf("browser: %v", err)
	}
	b.listen()

	t.Cleanup(func() {
		for _, c := range b.Complaints() {
			t.Errorf("the browser complains: %s", c)
		}
	})
	return b
}

func find() string {
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome", "google-chrome-stable"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

// listen passes the messages of the console to Complaints, until the tab is closed. chromedp queues them meanwhile.
func (b *Browser) listen() {
	messages := chromedp.Console(b.tab)
	go func() {
		for m, err := range messages {
			if err != nil {
				return
			}
			select {
			case b.console <- m:
			case <-b.tab.Done():
				return
			}
		}
	}()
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
			case m.Text == mark:
				return all
			case m.IsException(), m.Type == "error", m.Type == "warning", m.Type == "assert":
				all = append(all, m.Text+" "+m.URL)
			}
		case <-late:
			b.t.Fatalf("the console of the browser says nothing for %v", timeout)
		}
	}
}

// Go navigates to url and waits until the page has loaded.
func (b *Browser) Go(url string) {
	b.t.Helper()
	run(b, "open "+url, chromedp.Navigate(url))
}

// Click clicks the first element that matches a CSS selector.
func (b *Browser) Click(selector string) {
	b.t.Helper()
	run(b, "click "+selector, chromedp.Click(chromedp.CSS(selector)))
}

// Eval reports whether a JavaScript expression is true.
func (b *Browser) Eval(expression string) bool {
	b.t.Helper()
	return run(b, expression, chromedp.Evaluate[bool](expression))
}

// Text returns the visible text of the page.
func (b *Browser) Text() string {
	b.t.Helper()
	return run(b, "read the page", chromedp.Evaluate[string]("document.body.innerText"))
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
	media := emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}}
	run(b, "set the colour scheme", chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Call(ctx, emulation.SetEmulatedMedia, media)
		return err
	}))
}

// Width sets the width of the viewport; 0 restores the default.
func (b *Browser) Width(pixels int) {
	b.t.Helper()
	run(b, "set the width", chromedp.EmulateViewport(int64(pixels), 0))
}

// Shot saves a screenshot of the whole page, if ShotsEnv names a folder.
func (b *Browser) Shot(name string) {
	b.t.Helper()
	dir := os.Getenv(ShotsEnv)
	if dir == "" {
		return
	}

	const asPNG = 100 // any lower quality gives a JPEG
	picture := run(b, "take a screenshot", chromedp.FullScreenshot(asPNG))
	if err := os.WriteFile(filepath.Join(dir, name+".png"), picture, 0o644); err != nil {
		b.t.Fatal(err)
	}
}

// run performs an action in the tab, and fails the test if it fails or takes too long.
func run[T any](b *Browser, what string, action chromedp.Action[T]) T {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.tab, timeout)
	defer cancel()

	result, err := chromedp.Run(ctx, action)
	if err != nil {
		b.t.Fatalf("browser: %s: %v", what, err)
	}
	return result
}
