package rtc

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/rtc/internal/stream"
)

// wire is a signalling network in memory.
type wire struct {
	mu    sync.Mutex
	boxes map[string]chan signal
	alter func(m message) (message, bool) // if set: changes or drops a message

	broken atomic.Bool // Send fails
}

type signal struct {
	from string
	data []byte
}

// post is where one peer meets the wire. It implements Signaler.
type post struct {
	wire *wire
	self string
}

func newWire() *wire { return &wire{boxes: make(map[string]chan signal)} }

func (w *wire) box(id string) chan signal {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.boxes[id] == nil {
		w.boxes[id] = make(chan signal)
	}
	return w.boxes[id]
}

func (w *wire) setAlter(f func(m message) (message, bool)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.alter = f
}

func (p post) Send(ctx context.Context, to string, data []byte) error {
	if p.wire.broken.Load() {
		return errors.New("no route")
	}
	p.wire.mu.Lock()
	alter := p.wire.alter
	p.wire.mu.Unlock()
	if alter != nil {
		m, err := parseMessage(data)
		if err != nil {
			return err
		}
		m, pass := alter(m)
		if !pass {
			return nil
		}
		data = m.encode()
	}
	select {
	case p.wire.box(to) <- signal{p.self, data}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p post) Receive(ctx context.Context) (string, []byte, error) {
	select {
	case s := <-p.wire.box(p.self):
		return s.from, s.data, nil
	case <-ctx.Done():
		return "", nil, ctx.Err()
	}
}

// loopback is the Config.Local that keeps a test off the real network.
func loopback() netip.Addr { return netip.MustParseAddr("127.0.0.1") }

// peer starts a transport that is closed, with all its goroutines, at the end.
func (w *wire) peer(t testing.TB, id string) *Transport {
	t.Helper()
	tr, err := New(Config{ID: id, Signal: post{w, id}, Local: loopback})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tr.Close() })
	return tr
}

// TestMain looks for goroutines that the parallel tests have left behind.
func TestMain(m *testing.M) {
	before := runtime.NumGoroutine()
	if m.Run() == 0 && flag.Lookup("test.fuzz").Value.String() == "" {
		if err := awaitGoroutines(before); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
	}
}

// leakCheck fails a test that is not parallel if goroutines that it starts outlive it for long.
// Call it before anything else.
func leakCheck(t testing.TB) {
	before := runtime.NumGoroutine()
	t.Cleanup(func() {
		if err := awaitGoroutines(before); err != nil {
			t.Error(err)
		}
	})
}

// awaitGoroutines waits until there are at most so many.
func awaitGoroutines(most int) error {
	for late := time.Now().Add(patience); runtime.NumGoroutine() > most; time.Sleep(2 * time.Millisecond) {
		if time.Now().After(late) {
			buf := make([]byte, 1<<20)
			return fmt.Errorf("%d goroutines, %d before:\n%s", runtime.NumGoroutine(), most, buf[:runtime.Stack(buf, true)])
		}
	}
	return nil
}

func testContext(t testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	t.Cleanup(cancel)
	return ctx
}

type opened struct {
	link ring.Link
	err  error
}

func dial(ctx context.Context, t *Transport, peer string, epoch uint64, lane int) <-chan opened {
	c := make(chan opened, 1)
	go func() {
		l, err := t.Dial(ctx, ring.Edge{Self: t.cfg.ID, Peer: peer, Epoch: epoch, Lane: lane})
		c <- opened{l, err}
	}()
	return c
}

func accept(ctx context.Context, t *Transport, peer string, epoch uint64, lane int) <-chan opened {
	c := make(chan opened, 1)
	go func() {
		l, err := t.Accept(ctx, ring.Edge{Self: t.cfg.ID, Peer: peer, Epoch: epoch, Lane: lane})
		c <- opened{l, err}
	}()
	return c
}

func (o opened) must(t testing.TB) ring.Link {
	t.Helper()
	if o.err != nil {
		t.Fatal(o.err)
	}
	t.Cleanup(func() { o.link.Close() })
	return o.link
}

// pair opens a link from a to b.
func pair(t testing.TB, a, b *Transport, epoch uint64, lane int) (from, to ring.Link) {
	t.Helper()
	ctx := testContext(t, patience)
	d, c := dial(ctx, a, b.cfg.ID, epoch, lane), accept(ctx, b, a.cfg.ID, epoch, lane)
	return (<-d).must(t), (<-c).must(t)
}

func send(t testing.TB, l ring.Link, seq uint32, body []byte) {
	t.Helper()
	if err := l.Send(ring.Header{Kind: ring.Data, Seq: seq, Length: uint32(len(body))}, body); err != nil {
		t.Fatal(err)
	}
}

func recv(t testing.TB, l ring.Link) (ring.Header, []byte) {
	t.Helper()
	h, err := l.Next()
	if err != nil {
		t.Fatal(err)
	}
	body, err := io.ReadAll(l)
	if err != nil {
		t.Fatal(err)
	}
	return h, body
}

// How long it takes until an edge of four lanes is up, both ways at once, as
// when a ring of two peers opens.
func TestOpensQuickly(t *testing.T) {
	leakCheck(t)
	w := newWire()
	a, b := w.peer(t, "a"), w.peer(t, "b")
	ctx := testContext(t, patience)
	start := time.Now()
	var all []<-chan opened
	for lane := range 4 {
		all = append(all,
			dial(ctx, a, "b", 1, lane), accept(ctx, b, "a", 1, lane),
			dial(ctx, b, "a", 1, lane), accept(ctx, a, "b", 1, lane))
	}
	var links []ring.Link
	for _, c := range all {
		links = append(links, (<-c).must(t))
	}
	t.Logf("8 links after %v", time.Since(start))
	for i := 0; i < len(links); i += 2 { // dialled, accepted
		seq := uint32(i)
		send(t, links[i], seq, nil)
		send(t, links[i+1], seq+1, nil)
		if h, _ := recv(t, links[i+1]); h.Seq != seq {
			t.Errorf("link %d is crossed: got %d, want %d", i, h.Seq, seq)
		}
		if h, _ := recv(t, links[i]); h.Seq != seq+1 {
			t.Errorf("link %d is crossed: got %d, want %d", i, h.Seq, seq+1)
		}
	}
	if d := time.Since(start); d > soon {
		t.Errorf("took %v", d)
	}
}

// fill sends frames until the window of a reader that does not read is full, and then one more,
// which blocks. sent gets the result of that one.
func fill(t *testing.T, l ring.Link) (frames int, sent <-chan error) {
	t.Helper()
	const fit = stream.Window / (ring.HeaderBytes + frameBytes)
	body := make([]byte, frameBytes)
	for range fit {
		send(t, l, 0, body)
	}
	result := make(chan error, 1)
	go func() { result <- l.Send(ring.Header{Kind: ring.Data, Length: frameBytes}, body) }()
	waitFor(t, "a full window", func() bool {
		l := l.(*link)
		l.mu.Lock()
		defer l.mu.Unlock()
		return !l.stream.Writable()
	})
	return fit + 1, result
}

// A reader that pauses stops the sender, which goes on after it.
func TestPausedReader(t *testing.T) {
	t.Parallel()
	w := newWire()
	a, b := pair(t, w.peer(t, "a"), w.peer(t, "b"), 1, 0)
	frames, sent := fill(t, a)
	select {
	case err := <-sent:
		t.Fatalf("a frame beyond the window was taken: %v", err)
	default:
	}
	for range frames {
		recv(t, b)
	}
	if err := <-sent; err != nil {
		t.Fatal(err)
	}
}

// patience is for what must happen, however busy the machine is.
const patience = time.Minute

func waitFor(t testing.TB, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	deadline := time.After(patience)
	for !ok() {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

// What was sent before Close arrives; then the other side sees the end at once.
func TestCloseDelivers(t *testing.T) {
	leakCheck(t)
	w := newWire()
	ta := w.peer(t, "a")
	ta.linger = patience
	a, b := pair(t, ta, w.peer(t, "b"), 1, 0)
	const frames = 16 // nobody reads yet
	for i := range frames {
		send(t, a, uint32(i), make([]byte, frameBytes))
	}
	a.Close()
	if err := a.Send(ring.Header{Kind: ring.Data}, nil); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Send after Close: %v, want net.ErrClosed", err)
	}
	for i := range frames {
		if h, body := recv(t, b); h.Seq != uint32(i) || len(body) != frameBytes {
			t.Fatalf("frame %d: seq %d, %d bytes", i, h.Seq, len(body))
		}
	}
	if _, err := b.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("Next after the peer's Close: %v, want io.EOF", err)
	}
	if err := b.Send(ring.Header{Kind: ring.Data}, nil); err == nil {
		t.Error("Send after the peer's Close: no error")
	}
}

// Closing wakes whoever waits at the other end, for frames or for the window.
func TestCloseWakes(t *testing.T) {
	t.Parallel()
	w := newWire()
	ta, tb := w.peer(t, "a"), w.peer(t, "b")
	ta.linger = patience
	a, b := pair(t, ta, tb, 1, 0)
	_, sent := fill(t, b)
	next := make(chan error, 1)
	go func() {
		_, err := b.Next()
		next <- err
	}()
	a.Close()
	for _, c := range []<-chan error{sent, next} {
		if err := <-c; !errors.Is(err, io.EOF) {
			t.Errorf("%v, want io.EOF", err)
		}
	}
}

// Closing both ends at once leaves nothing behind, and does not wait long: if the last ack is lost, for linger.
func TestCloseBoth(t *testing.T) {
	leakCheck(t)
	w := newWire()
	ta, tb := w.peer(t, "a"), w.peer(t, "b")
	a, b := pair(t, ta, tb, 1, 0)
	send(t, a, 1, make([]byte, frameBytes))
	send(t, b, 1, make([]byte, frameBytes))
	start := time.Now()
	a.Close()
	b.Close()
	ta.Close()
	tb.Close()
	if d := time.Since(start); d > soon {
		t.Errorf("took %v", d)
	}
}

func TestConfig(t *testing.T) {
	w := newWire()
	for _, cfg := range []Config{
		{Signal: post{w, "a"}},
		{ID: strings.Repeat("a", maxID+1), Signal: post{w, "a"}},
		{ID: "a"},
		{ID: "a", Signal: post{w, "a"}, Lanes: -1},
		{ID: "a", Signal: post{w, "a"}, Lanes: maxLanes + 1},
	} {
		if tr, err := New(cfg); err == nil {
			tr.Close()
			t.Errorf("New(%+v): no error", cfg)
		}
	}
}

func BenchmarkThroughput(b *testing.B) {
	for _, lanes := range []int{1, 2, 4} {
		b.Run(fmt.Sprintf("lanes=%d", lanes), func(b *testing.B) { benchmarkLanes(b, lanes) })
	}
}

// benchmarkLanes moves 8 MiB per iteration, one way, over all lanes together.
func benchmarkLanes(b *testing.B, lanes int) {
	w := newWire()
	ta, tb := w.peer(b, "a"), w.peer(b, "b")
	var from, to []ring.Link
	for lane := range lanes {
		f, t := pair(b, ta, tb, 1, lane)
		from, to = append(from, f), append(to, t)
	}
	frames := 8 << 20 / lanes / frameBytes
	body := make([]byte, frameBytes)
	b.SetBytes(int64(frames * lanes * frameBytes))
	for b.Loop() {
		var wg sync.WaitGroup
		for i := range lanes {
			wg.Go(func() {
				for range frames {
					if err := from[i].Send(ring.Header{Kind: ring.Data, Length: frameBytes}, body); err != nil {
						b.Error(err)
						return
					}
				}
			})
			wg.Go(func() {
				for range frames {
					if _, err := to[i].Next(); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
	}
}

// A link ends at once when its other end is known to be dead, though nothing on
// the way says so; links with others do not.
func TestBury(t *testing.T) {
	leakCheck(t)
	w := newWire()
	a, b, c := w.peer(t, "a"), w.peer(t, "b"), w.peer(t, "c")
	ab, _ := pair(t, a, b, 1, 0)
	ac, ca := pair(t, a, c, 1, 0)
	ctx := testContext(t, patience)
	waiting := accept(ctx, a, "b", 1, 1)
	waitFor(t, "Accept to wait", func() bool {
		a.inbox.mu.Lock()
		defer a.inbox.mu.Unlock()
		return len(a.inbox.waiting) == 1
	})
	a.Bury("b")
	if _, err := ab.Next(); !errors.Is(err, errDead) {
		t.Errorf("Next: %v, want errDead", err)
	}
	if o := <-waiting; !errors.Is(o.err, errDead) {
		t.Errorf("Accept under way: %v, want errDead", o.err)
	}
	if o := <-dial(ctx, a, "b", 2, 0); !errors.Is(o.err, errDead) {
		t.Errorf("Dial later: %v, want errDead", o.err)
	}
	send(t, ac, 1, nil)
	recv(t, ca)
}

func TestTransport(t *testing.T) {
	t.Parallel()
	ringtest.TestTransport(t, func(t testing.TB, n int) []ring.Transport {
		w := newWire()
		var ts []ring.Transport
		for i := range n {
			ts = append(ts, w.peer(t, fmt.Sprintf("p%d", i)))
		}
		return ts
	})
}
