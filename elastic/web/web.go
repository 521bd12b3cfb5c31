// Package web is the read-only dashboard of a run: the ring, its speed, and its events. A [Server] serves
// the embedded page, polls the peers (watch.go), and streams snapshots of the run (snapshot.go) to browsers
// as server-sent events. "ringrun ui" and a peer's -ui option use it.
//
// This package serves ringrun itself. Training programs do not need to import it.
package web

import (
	"context"
	"crypto/subtle"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

//go:embed page
var page embed.FS

// Config says which run to show, and to whom.
type Config struct {
	// Client sends requests to peers; see membership.ControlClient.
	Client *http.Client
	// Seeds returns the addresses of some peers, from which the others are discovered.
	Seeds func() []string
	// Token must be given by a browser as ?token= on its first request. If it is empty, anyone who
	// reaches the server by IP address or as localhost has access.
	Token string
	// Over, if not nil, reports whether the run has ended. If so when the server closes, open pages
	// show the end instead of a lost connection.
	Over func() bool
}

// A Server serves the dashboard. It polls the peers only while a page is open.
type Server struct {
	cfg    Config
	mux    *http.ServeMux
	watch  *watcher
	ctx    context.Context // of the streams
	cancel context.CancelFunc

	mu      sync.Mutex // guards streams
	streams int
	running sync.WaitGroup // the streams

	end sync.Once // the last poll
}

const (
	maxStreams  = 64 // open pages
	readTimeout = 10 * time.Second
	sendTimeout = 10 * time.Second // for a browser to accept a snapshot
	retryMillis = 500              // reconnect delay for browsers
	endTimeout  = 3 * time.Second  // for sending the end of the run; more than askTimeout
)

// New returns a server. The caller must close it.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg, mux: http.NewServeMux(), watch: newWatcher(cfg.Client, cfg.Seeds)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	for path, file := range map[string]struct{ name, kind string }{
		"/{$}": {"index.html", "text/html; charset=utf-8"}, "/style.css": {"style.css", "text/css; charset=utf-8"},
		"/app.js": {"app.js", "text/javascript; charset=utf-8"}, "/ring.js": {"ring.js", "text/javascript; charset=utf-8"},
		"/chart.js": {"chart.js", "text/javascript; charset=utf-8"}, "/icon.svg": {"icon.svg", "image/svg+xml"},
	} {
		text, err := page.ReadFile("page/" + file.name)
		if err != nil {
			panic(err) // it was embedded
		}
		s.mux.HandleFunc("GET "+path, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", file.kind)
			_, _ = w.Write(text)
		})
	}
	s.mux.HandleFunc("GET /live", s.live)
	return s
}

// Serve accepts connections on l until Close is called.
func (s *Server) Serve(l net.Listener) error {
	server := &http.Server{Handler: s, ReadHeaderTimeout: readTimeout, IdleTimeout: readTimeout, MaxHeaderBytes: 16 << 10}
	closed := make(chan struct{})
	stop := context.AfterFunc(s.ctx, func() {
		defer close(closed)
		s.awaitStreams()
		server.Close()
	})
	err := server.Serve(l)
	if !stop() {
		<-closed
	}
	if !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// awaitStreams waits until all streams have ended, for at most endTimeout: a browser that does not read
// is cut off.
func (s *Server) awaitStreams() {
	done := make(chan struct{})
	go func() { // ends with the last stream
		s.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(endTimeout):
	}
}

// Close ends all streams.
func (s *Server) Close() {
	s.mu.Lock()
	s.cancel() // enter now refuses new streams
	s.mu.Unlock()
	s.running.Wait()
	s.watch.wait()
}

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "+
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	if !s.admits(w, r) {
		return
	}
	s.mux.ServeHTTP(w, r)
}

// admits reports whether a request is authorized. If it returns false, it has written the response.
//
// Without a token, only IP addresses and localhost are accepted as Host, against DNS
// rebinding. With a token that is not needed: a browser sends the cookie only to the
// name that it came from.
func (s *Server) admits(w http.ResponseWriter, r *http.Request) bool {
	if s.cfg.Token == "" {
		host := r.Host
		if h, _, err := net.SplitHostPort(host); err == nil {
			host = h
		}
		if host != "localhost" && net.ParseIP(strings.Trim(host, "[]")) == nil {
			http.Error(w, fmt.Sprintf("Open this page at an IP address or as localhost, not as %q.", host), http.StatusForbidden)
			return false
		}
		return true
	}
	if s.isToken(r.URL.Query().Get("token")) {
		http.SetCookie(w, &http.Cookie{Name: s.cookie(r), Value: s.cfg.Token, Path: "/", HttpOnly: true, SameSite: http.SameSiteStrictMode})
		if r.URL.Path == "/" {
			http.Redirect(w, r, "/", http.StatusSeeOther) // so that the token is not in the address bar
			return false
		}
		return true
	}
	if c, err := r.Cookie(s.cookie(r)); err == nil && s.isToken(c.Value) {
		return true
	}
	http.Error(w, "This page needs the token that is in the address that ringrun printed (…/?token=…).", http.StatusUnauthorized)
	return false
}

func (s *Server) isToken(token string) bool {
	return subtle.ConstantTimeCompare([]byte(token), []byte(s.cfg.Token)) == 1
}

// cookie returns the name of the token cookie. It includes the port, because all ports share cookies.
func (s *Server) cookie(r *http.Request) string {
	_, port, _ := net.SplitHostPort(r.Host)
	return "ringrun-" + port
}

// live streams each new snapshot as a server-sent event, with the events and points added since the last.
func (s *Server) live(w http.ResponseWriter, r *http.Request) {
	if !s.enter() {
		http.Error(w, fmt.Sprintf("%d pages are open already", maxStreams), http.StatusServiceUnavailable)
		return
	}
	defer s.leave()
	s.watch.open()
	defer s.watch.close()
	w.Header().Set("Content-Type", "text/event-stream")
	flow := http.NewResponseController(w)
	fmt.Fprintf(w, "retry: %d\n\n", retryMillis)
	var pos position
	for {
		shot, changed := s.watch.since(&pos)
		_ = flow.SetWriteDeadline(time.Now().Add(sendTimeout)) // unsupported in tests
		if shot != nil && send(w, shot) != nil || flow.Flush() != nil {
			return
		}
		select {
		case <-changed:
		case <-r.Context().Done():
			return
		case <-s.ctx.Done():
			if s.cfg.Over != nil && s.cfg.Over() {
				_ = flow.SetWriteDeadline(time.Now().Add(endTimeout))
				_, _ = s.sendEnd(w, &pos), flow.Flush() // the page may be gone already
			}
			return
		}
	}
}

// sendEnd polls the peers a last time, and sends that the run has ended.
func (s *Server) sendEnd(w io.Writer, pos *position) error {
	s.end.Do(s.watch.pollLast)
	if shot := s.watch.ended(pos); shot != nil {
		return send(w, shot)
	}
	return nil
}

func (s *Server) enter() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams >= maxStreams || s.ctx.Err() != nil {
		return false
	}
	s.streams++
	s.running.Add(1)
	return true
}

func (s *Server) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams--
	s.running.Done()
}

func send(w io.Writer, shot *snapshot) error {
	b, err := json.Marshal(shot)
	if err != nil {
		panic(err) // strings and numbers
	}
	_, err = fmt.Fprintf(w, "data: %s\n\n", b)
	return err
}

// A position marks the last event and point sent to a page.
type position struct {
	events uint64
	points int64
}

// since returns the newest snapshot, or nil, with the events and points after pos, and advances pos.
// The channel is closed when a newer snapshot exists.
func (w *watcher) since(pos *position) (*snapshot, <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.snapshot == nil {
		return nil, w.changed
	}
	shot := *w.snapshot
	shot.Events = w.log.after(pos.events)
	pos.events = w.log.number
	for _, p := range w.points {
		if p.Time > pos.points {
			shot.Points = append(shot.Points, p)
			pos.points = p.Time
		}
	}
	return &shot, w.changed
}

// ended is like since, but marks the run and all peers of the view as ended.
func (w *watcher) ended(pos *position) *snapshot {
	shot, _ := w.since(pos)
	if shot == nil {
		return nil
	}
	shot.Ended, shot.Nodes = true, slices.Clone(shot.Nodes)
	for i, n := range shot.Nodes {
		if n.Rank >= 0 {
			shot.Nodes[i].State, shot.Nodes[i].Why = stateEnded, ""
		}
	}
	return shot
}
