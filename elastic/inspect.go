package elastic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/pprof"
	profiles "runtime/pprof"
	"strconv"
	"sync/atomic"
	"time"

	ossignal "os/signal"
	"runtime"
	"syscall"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/metrics"
	"github.com/ringrun/ringrun/elastic/internal/pages"
	"github.com/ringrun/ringrun/elastic/internal/recorder"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/settings"
)

// This file is the HTTP interface of a peer. Its clients are the ringrun command, the web page, the launcher and
// other peers. Run installs an inspector, whose comment lists the routes, on the membership node's control port.

// Boxes is for monitoring tools: it is the response to GET /blackbox, with a peer's black box (the record of its
// last minutes) and its copies of other peers' black boxes.
type Boxes recorder.Boxes

// An inspector is the HTTP handler of this peer. Clients connect with membership.ControlClient.
//
//	GET /status          a Status, as JSON
//	GET /glance          a Glance, as JSON
//	GET /last            the final Glance; blocks until this peer ends
//	GET /metrics         Prometheus metrics
//	POST /drain          makes this peer leave between two steps
//	POST /forget         shuts a guest out for good: ?guest=…
//	GET /stacks          the stacks of all goroutines, and of a script's threads, as text
//	GET /output          the recent output of the process; ?follow=1 streams new output too
//	POST /output         reports how much output the launcher could not log: an Unkept, as JSON
//	GET /trace           streams every Span that ends; see SpanReader
//	GET /clock           this peer's time
//	POST /end            sends SIGTERM to this process; ?kill=1: SIGKILL
//	POST /over           reports that the run has ended: ?group=…&epoch=…&steps=…
//	POST /expect         sets how many peers a founder waits for: ?peers=…
//	GET /common          the options and digests that a newcomer must match; see admission.go
//	GET /blackbox        its black box, and its copies of others; see Boxes
//	POST /blackbox       updates the copy of a neighbour's black box
//	/feature/…           requests between the peers of a feature; see features.go
//	GET /debug/pprof/…   Go's profiles
type inspector struct {
	monitor *monitor
	mux     *http.ServeMux
	metrics http.Handler
	group   atomic.Pointer[Group] // nil while the peer is joining
	began   time.Time
	unkept  atomic.Pointer[Unkept]
}

// guestRequests are those that a guest may make of the peers of others: to see the state of the run, to join it, and to
// leave a copy of its black box.
var guestRequests = []string{"GET /status", "GET /glance", "GET /last", "GET /metrics", "GET /trace", "GET /clock", "GET /common", "GET /preview", "POST /blackbox", "GET " + progressRoute}

func newInspector(w *monitor) *inspector {
	in := &inspector{monitor: w, mux: http.NewServeMux(), began: time.Now()}
	in.metrics = metrics.Handler(in.reading)
	in.mux.HandleFunc("GET /blackbox", w.box.Serve)
	in.mux.HandleFunc("POST /blackbox", w.box.Receive)
	in.mux.HandleFunc("GET /status", in.joined(in.status))
	in.mux.HandleFunc("GET /glance", in.joined(in.glance))
	in.mux.HandleFunc("GET /last", in.joined(func(g *Group, to http.ResponseWriter, r *http.Request) {
		w.Trace.Await(r.Context(), func() {
			in.glance(g, to, r)
			_ = http.NewResponseController(to).Flush() // this process may be gone before the handler returns
		})
	}))
	in.mux.Handle("GET /metrics", in.metrics)
	in.mux.HandleFunc("POST /drain", in.joined(func(g *Group, w http.ResponseWriter, _ *http.Request) {
		acknowledge(w, http.StatusAccepted)
		g.Drain()
	}))
	in.mux.HandleFunc("POST /forget", in.joined(forget))
	in.mux.HandleFunc("GET /stacks", in.stacks)
	in.mux.HandleFunc("GET /output", pages.Output)
	in.mux.HandleFunc("POST /output", in.setUnkept)
	in.mux.HandleFunc("GET /trace", in.joined(func(_ *Group, to http.ResponseWriter, r *http.Request) {
		if !w.Trace.Serve(r.Context(), to) {
			http.Error(to, "this peer has ended", http.StatusServiceUnavailable)
		}
	}))
	in.mux.HandleFunc("POST /end", in.end)
	in.mux.HandleFunc("POST /over", in.joined(in.over))
	in.mux.HandleFunc("POST /expect", in.joined(in.expect))
	in.mux.HandleFunc("GET /common", in.joined(serveCommon))
	in.mux.HandleFunc("GET /preview", in.joined(servePreview))
	in.mux.HandleFunc("/feature/", in.joined(func(g *Group, w http.ResponseWriter, r *http.Request) { g.routes.ServeHTTP(w, r) }))
	in.mux.HandleFunc("GET /clock", func(to http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(to, w.Trace.Stamp(time.Now())) // in nanoseconds since 1970: by the clock of spans
	})
	in.mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	in.mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	in.mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	return in
}

// joined wraps a handler that needs the Group. Until there is one it answers 503.
func (in *inspector) joined(answer func(*Group, http.ResponseWriter, *http.Request)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if g := in.group.Load(); g != nil {
			answer(g, w, r)
			return
		}
		http.Error(w, "this peer is joining", http.StatusServiceUnavailable)
	}
}

func (in *inspector) status(g *Group, w http.ResponseWriter, r *http.Request) {
	s := g.inspect()
	s.Uptime = time.Since(in.began).Seconds()
	s.Unkept = in.unkept.Load()
	if in.withholds(r) {
		s.Observed = nil
	}
	answerJSON(w, s)
}

// stacks handles GET /stacks. The script comes last, where a terminal still shows it.
func (in *inspector) stacks(w http.ResponseWriter, _ *http.Request) {
	_ = profiles.Lookup("goroutine").WriteTo(w, 2) // fails only if the client has gone

	if g := in.group.Load(); g != nil && g.cfg.partner.script != nil {
		pid := g.cfg.partner.current()
		fmt.Fprintf(w, "\nPython, process %d:\n\n%s", pid, cmp.Or(g.cfg.partner.script.Dump(pid), "It does not answer.\n"))
	}
}

func answerJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // fails only if the client has gone
}

// ask sends a request to the peer at addr, with body as JSON unless it is nil. If into is not nil, the
// answer is decoded into it.
func ask(ctx context.Context, client *http.Client, method, addr, path string, body, into any) error {
	var text bytes.Buffer
	if body != nil {
		if err := json.NewEncoder(&text).Encode(body); err != nil {
			return err
		}
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://"+addr+path, &text)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusServiceUnavailable:
		return fmt.Errorf("peer at %s: %w", addr, ErrJoining)
	case resp.StatusCode/100 != 2:
		why, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<10))
		return fmt.Errorf("elastic: peer at %s: %s: %s", addr, resp.Status, bytes.TrimSpace(why))
	case into == nil:
		return nil
	}
	if err := json.NewDecoder(http.MaxBytesReader(nil, resp.Body, 1<<20)).Decode(into); err != nil {
		return fmt.Errorf("elastic: %s of the peer at %s: %w", path[1:], addr, err)
	}
	return nil
}

// ErrJoining reports that a peer is running, but is not in the group yet.
var ErrJoining = errors.New("elastic: it is joining the group")

// AskStatus is for monitoring tools: it fetches the Status of the peer at addr. client must come from
// membership.ControlClient.
func AskStatus(ctx context.Context, client *http.Client, addr string) (s Status, err error) {
	err = ask(ctx, client, http.MethodGet, addr, "/status", nil, &s)
	return s, err
}

// acknowledge answers a request before it is carried out, since the process may then end before the handler
// returns.
func acknowledge(w http.ResponseWriter, status int) {
	w.Header().Set("Content-Length", "0")
	w.WriteHeader(status)
	_ = http.NewResponseController(w).Flush() // fails only if the client has gone
}

// Alike is for launchers: it returns the settings that all peers of a run must have in common.
func Alike(c *Config) settings.Table {
	return c.Settings().Only("transport", "tls", "codec", "local", "outer", "batch-policy", "order", "robust", "sparse", "table-rules")
}

// end asks this process to end as a launcher does: by SIGTERM, or by SIGKILL.
func (in *inspector) end(w http.ResponseWriter, r *http.Request) {
	in.monitor.Emit(event.Event{Kind: event.Ending, For: "by ringrun stop"})
	signal := syscall.SIGTERM
	if r.FormValue("kill") != "" {
		signal = syscall.SIGKILL
	} else if runtime.GOOS == "windows" { // which can only kill
		http.Error(w, errors.ErrUnsupported.Error(), http.StatusInternalServerError)
		return
	}
	acknowledge(w, http.StatusOK)
	if g := in.group.Load(); g != nil && g.cfg.partner.pid != 0 && ossignal.Ignored(signal) { // the peer leaves signals to its partner
		g.Drain()
	}
	if g := in.group.Load(); g != nil && signal == syscall.SIGTERM && g.cfg.signals.withhold(signal) {
		return
	}
	raise(signal)
}

// reading returns the Prometheus metrics, or false while this peer is joining.
func (in *inspector) reading() (metrics.Reading, bool) {
	g := in.group.Load()
	if g == nil {
		return metrics.Reading{}, false
	}
	r := g.counted()
	r.Transport, r.Codec = g.cfg.Transport, g.cfg.Codec
	return r, true
}

// counted returns this peer's counters, with the traffic of the current generation.
func (m *member) counted() metrics.Reading {
	r := m.monitor.Counted()
	if gen := m.current(); gen != nil {
		s := gen.traffic()
		r.Sent, r.Received = r.Sent+s.Sent, r.Received+s.Received
	}
	return r
}

// Warn logs a warning for the user of the program.
func (g *Group) Warn(text string) { g.cfg.Logger.Warn(text) }

// Sent returns how many bytes this peer has sent to others, over links or through shared memory.
func (g *Group) Sent() uint64 { return g.counted().Sent }

// servePages serves Config.UI and Config.Metrics.
func (in *inspector) servePages(ctx context.Context, g *Group) {
	pages.Serve(ctx, pages.Config{
		Metrics: g.cfg.Metrics, UI: g.cfg.UI, Token: g.cfg.uiToken, Counts: in.metrics, Secret: g.cfg.Membership.Secret, Run: g.node().Run(),
		Addr: func() string { return g.node().Addr() }, Over: g.ending.Over, Watch: in.monitor.Stats, Logger: g.cfg.Logger,
	})
}

// expect handles POST /expect, which a launcher sends when one of its workers has ended before it joined.
func (in *inspector) expect(g *Group, w http.ResponseWriter, r *http.Request) {
	peers, err := strconv.Atoi(r.FormValue("peers"))
	if err != nil || peers < 1 {
		http.Error(w, "peers: expected a number of at least 1", http.StatusBadRequest)
		return
	}
	if peers == 1 { // set before Node.Expect, or this peer would begin alone
		g.mu.Lock()
		g.nobodyCame = true
		g.notify()
		g.mu.Unlock()
	}
	g.node().Expect(peers)
	w.WriteHeader(http.StatusAccepted)
}

// forgetTimeout is how long POST /forget waits until the other peers know.
const forgetTimeout = 2 * time.Second

// forget handles POST /forget.
func forget(g *Group, w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), forgetTimeout)
	defer cancel()
	if err := g.node().Forget(ctx, r.FormValue("guest")); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

// over handles POST /over, which a launcher sends when its other workers have ended the run.
func (in *inspector) over(g *Group, w http.ResponseWriter, r *http.Request) {
	epoch, err := strconv.ParseUint(r.FormValue("epoch"), 10, 64)
	steps, err2 := strconv.ParseUint(r.FormValue("steps"), 10, 64)
	if err := errors.Join(err, err2); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	acknowledge(w, http.StatusAccepted)
	g.setEnded(&membership.EndedError{End: membership.End{Group: r.FormValue("group"), Epoch: epoch, Steps: steps}})
}

// Unkept is for the launcher: it describes output of a worker that could not be written to the log file, for
// example because the disk is full.
type Unkept struct {
	// Bytes is the amount of output that was not written.
	Bytes int64 `json:"bytes"`
	// File is the path of the log file.
	File string `json:"file"`
	// Error is the reason why writing failed.
	Error string `json:"error"`
}

// TellUnkept is for the launcher: it sends u to the peer at addr, which shows it in its Status. client must come
// from membership.ControlClient.
func TellUnkept(ctx context.Context, client *http.Client, addr string, u Unkept) error {
	return ask(ctx, client, http.MethodPost, addr, "/output", u, nil)
}

func (in *inspector) setUnkept(w http.ResponseWriter, r *http.Request) {
	var u Unkept
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 64<<10)).Decode(&u); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	in.unkept.Store(&u)
	w.WriteHeader(http.StatusNoContent)
}
