// Package pages has the HTTP endpoints with which a peer is watched from outside: the listeners for
// Prometheus (-metrics) and for the page (-ui), and the handler that serves a worker's output.
package pages

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/elastic/web"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap"
)

const (
	pageRetry   = 500 * time.Millisecond // retry interval for an address in use
	pageTimeout = 10 * time.Second       // for reading a request header, and writing a response
)

// Config configures the listeners of Serve.
type Config struct {
	Metrics string       // listen address for Prometheus; "": none
	UI      string       // listen address of the page; "": none
	Token   string       // when the page asks for a token: "auto", "always" or "never"
	Counts  http.Handler // serves the metrics
	Secret  []byte
	Run     string
	Addr    func() string // of this peer
	Over    func() bool   // the run has ended
	Watch   *stats.Stats
	Logger  *zap.Logger
}

// Serve runs the configured listeners until ctx ends.
func Serve(ctx context.Context, c Config) {
	var serving sync.WaitGroup
	defer serving.Wait()
	if addr := c.Metrics; addr != "" {
		mux := http.NewServeMux()
		mux.Handle("GET /metrics", c.Counts)
		serving.Go(func() {
			c.servePage(ctx, event.Metrics, addr, func(l net.Listener) error { return serveUntil(ctx, l, mux) })
		})
	}
	if addr := c.UI; addr != "" {
		serving.Go(func() { c.servePage(ctx, event.Page, addr, func(l net.Listener) error { return c.serveRun(ctx, l) }) })
	}
}

// servePage serves at addr as soon as that is free. So if all peers of a host have the same address, one
// of them serves it, and another takes over when that one exits. An address in use is reported only at the
// second attempt, because a process that has just ended may have held it.
func (c *Config) servePage(ctx context.Context, what event.Kind, addr string, serve func(net.Listener) error) {
	log := c.Logger.With(zap.String("for", string(what)), zap.String("address", addr))
	for attempts := 1; ; attempts++ {
		l, err := net.Listen("tcp", addr)
		switch {
		case err == nil:
			c.Watch.Emit(event.Event{Kind: what, Addr: c.pageURL(what, l.Addr())})
			if err = serve(l); err != nil && ctx.Err() == nil {
				log.Warn("cannot serve", zap.Error(err))
			}
		case !errors.Is(err, syscall.EADDRINUSE):
			log.Warn("cannot listen", zap.Error(err))
			return
		case attempts == 2:
			c.Watch.Emit(event.Event{Kind: event.Taken, For: string(what), Addr: addr})
			c.Watch.Warn("the address is in use by another peer or program; this peer will listen there when it is free",
				zap.String("for", string(what)), zap.String("address", addr))
		}
		select {
		case <-time.After(pageRetry):
		case <-ctx.Done():
			return
		}
	}
}

// pageURL returns the URL of the page or the metrics for a listen address.
func (c *Config) pageURL(what event.Kind, at net.Addr) string {
	host, port, _ := net.SplitHostPort(at.String())
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(c.Addr())
	}
	url := "http://" + net.JoinHostPort(host, port) + "/"
	if what == event.Metrics {
		return url + "metrics"
	}
	if token := c.pageToken(at); token != "" {
		url += "?token=" + token
	}
	return url
}

// pageToken returns the token that a browser needs at an address, or "". It is the same on all
// peers, and does not reveal the secret.
func (c *Config) pageToken(at net.Addr) string {
	if needs, _ := web.NeedsToken(c.Token, at); !needs {
		return ""
	}
	mac := hmac.New(sha256.New, c.Secret)
	mac.Write([]byte("ringrun page"))
	return hex.EncodeToString(mac.Sum(nil)[:16])
}

func (c *Config) serveRun(ctx context.Context, l net.Listener) error {
	defer l.Close()
	if _, warning := web.NeedsToken(c.Token, l.Addr()); warning != "" {
		c.Logger.Warn(warning)
	}
	client, err := membership.ControlClient(c.Secret, c.Run)
	if err != nil {
		return err
	}
	defer client.CloseIdleConnections()
	s := web.New(web.Config{
		Client: client, Token: c.pageToken(l.Addr()), Over: c.Over,
		Seeds: func() []string { return []string{c.Addr()} },
	})
	defer s.Close()
	defer context.AfterFunc(ctx, s.Close)()
	return s.Serve(l)
}

func serveUntil(ctx context.Context, l net.Listener, h http.Handler) error {
	s := &http.Server{Handler: h, ReadHeaderTimeout: pageTimeout, WriteTimeout: pageTimeout, IdleTimeout: pageTimeout}
	defer context.AfterFunc(ctx, func() { s.Close() })()
	if err := s.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// OutputEnv names the variable that says in which file a launcher keeps what this
// process writes.
const OutputEnv = "RINGRUN_OUTPUT"

const (
	outputTail  = 64 << 10               // bytes from the end of the file that are shown
	outputCheck = 200 * time.Millisecond // how often the file is polled for more
)

// Output serves the end of the file in which the output of this process is kept,
// and with ?follow=1 streams what is appended.
func Output(w http.ResponseWriter, r *http.Request) {
	name := os.Getenv(OutputEnv)
	if name == "" {
		http.Error(w, "the output of this peer is not kept: start it with -output or -detach", http.StatusNotFound)
		return
	}
	at, err := outputStart(name)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	check := time.NewTicker(outputCheck)
	defer check.Stop()
	flow := http.NewResponseController(w)
	for {
		if at, err = outputFrom(w, name, at); err != nil || r.FormValue("follow") == "" || flow.Flush() != nil {
			return
		}
		select {
		case <-check.C:
		case <-r.Context().Done():
			return
		}
	}
}

// outputStart returns the offset of the first complete line in the last outputTail bytes.
func outputStart(name string) (int64, error) {
	f, err := os.Open(name)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil || st.Size() <= outputTail {
		return 0, err
	}
	at := st.Size() - outputTail
	tail, err := io.ReadAll(io.NewSectionReader(f, at, outputTail))
	return at + int64(bytes.IndexByte(tail, '\n')) + 1, err // without a newline, the whole tail
}

// outputFrom copies the file from an offset on, and returns the new offset. A file that is shorter was
// rotated, and is copied from its beginning.
func outputFrom(w io.Writer, name string, at int64) (int64, error) {
	f, err := os.Open(name)
	if err != nil {
		return at, err
	}
	defer f.Close()
	if st, err := f.Stat(); err == nil && st.Size() < at {
		at = 0
	}
	if _, err := f.Seek(at, io.SeekStart); err != nil {
		return at, err
	}
	n, err := io.Copy(w, f)
	return at + n, err
}
