package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/ringrun/ringrun/bench/lab/labtest"
	"github.com/ringrun/ringrun/membership/internal/hello"
	"github.com/ringrun/ringrun/membership/internal/relay"
	"go.uber.org/zap"
)

// A talker is a gossip and what it has heard.
type talker struct {
	*gossip
	heard chan string
}

// talk starts a gossip that founds, or joins through the addresses given.
func (w *world) talk(id string, join ...string) talker {
	w.Helper()
	return w.talkWith(Config{ID: id, Join: join})
}

func (w *world) talkWith(cfg Config) talker {
	w.Helper()
	cfg = w.config(cfg).withDefaults()
	if err := cfg.validate(); err != nil {
		w.Fatal(err)
	}
	heard := make(chan string, 256)
	g, err := startGossip(w.ctx, cfg, func(_ string, b []byte) {
		select {
		case heard <- string(b):
		default:
			w.Errorf("%s heard more than the test can hold", cfg.ID)
		}
	})
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() { g.close() })
	return talker{g, heard}
}

func (g talker) hears(w *world, want string) {
	w.Helper()
	select {
	case got := <-g.heard:
		if got != want {
			w.Fatalf("heard %.40q (%d bytes), want %.40q (%d bytes)", got, len(got), want, len(want))
		}
	case <-w.ctx.Done():
		w.Fatalf("did not hear %.40q (%d bytes)", want, len(want))
	}
}

func others(group []talker, i int) []string {
	var addrs []string
	for j, g := range group {
		if j != i {
			addrs = append(addrs, g.addr())
		}
	}
	slices.Sort(addrs)
	return addrs
}

// One founds, the others join through it, in the end everybody knows everybody.
// Then one leaves, and one goes without a word.
func TestGossipDiscovery(t *testing.T) {
	for _, n := range []int{2, 5} {
		inMemory(t, func(w *world) {
			group := []talker{w.talk("p0")}
			for i := 1; i < n; i++ {
				group = append(group, w.talk(fmt.Sprint("p", i), group[0].addr()))
			}
			know := func(what string) {
				w.Helper()
				for i, g := range group {
					w.until(what, func() bool { return slices.Equal(g.members(), others(group, i)) })
				}
			}
			for i, g := range group {
				if g.founded != (i == 0) {
					w.Errorf("p%d: founded %v", i, g.founded)
				}
			}
			know("all see all")
			group[n-1].leave(time.Second)
			group[n-1].close()
			group = group[:n-1]
			know("all see the leaver go")
			group[0].close()
			group = group[1:]
			know("all notice the silent one")
		})
	}
}

// Messages of all sizes arrive, whatever the way: a packet, the queue, a stream.
func TestGossipMessages(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		b := w.talk("b", a.addr())
		for _, n := range []int{1, 100, maxPacket, maxPacket + 1, 1 << 16, 1 << 20} {
			msg := strings.Repeat("x", n-1) + "!"
			buf := []byte(msg)
			a.send(b.addr(), buf)
			clear(buf) // send does not keep it
			b.hears(w, msg)
			if n > maxPacket && n <= maxFragmented {
				b.hears(w, msg) // in pieces, and over a stream
			}
			buf = []byte(msg)
			if err := b.sendReliable(w.ctx, a.addr(), buf); err != nil {
				w.Fatal(err)
			}
			clear(buf)
			a.hears(w, msg)
		}
	})
}

// sendReliable says so when the message cannot arrive.
func TestGossipSendFails(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		gone := w.talk("gone", a.addr())
		gone.close()
		if err := a.sendReliable(w.ctx, gone.addr(), []byte("x")); err == nil || !strings.Contains(err.Error(), gone.addr()) {
			w.Errorf("send to a closed peer: %v, want an error that names %s", err, gone.addr())
		}
		if err := a.sendReliable(w.ctx, "nonsense", []byte("x")); err == nil {
			w.Error("sent to nonsense")
		}

		mute := w.listenMute()
		ctx, cancel := context.WithTimeout(w.ctx, 50*time.Millisecond)
		defer cancel()
		if err := a.sendReliable(ctx, mute, []byte("x")); !errors.Is(err, context.DeadlineExceeded) {
			w.Errorf("send to a peer that does not answer: %v, want the context's error", err)
		}

		a.close()
		if err := a.sendReliable(w.ctx, mute, []byte("x")); !errors.Is(err, ErrClosed) {
			w.Errorf("send after close: %v, want ErrClosed", err)
		}
		a.send(mute, []byte("x"))
		a.leave(time.Second)
		if _, _, err := a.port.relay.Dial(w.ctx, mute, hello.Stream); !errors.Is(err, ErrClosed) {
			w.Errorf("dial after close: %v, want ErrClosed", err)
		}
	})
}

// listenMute returns an address that takes connections and never says a word, as
// that of a stopped process does.
func (w *world) listenMute() string {
	w.Helper()
	host := w.host
	if host == nil {
		host = machine{}
	}
	l, s, err := host.Listen("127.0.0.1:0")
	if err != nil {
		w.Fatal(err)
	}
	w.Cleanup(func() {
		l.Close()
		s.Close()
	})
	return l.Addr().String()
}

// plain returns a transport without gossip behind it: it sees what memberlist
// puts on the wire.
func plain(t *testing.T) *port {
	t.Helper()
	p, err := listen(onMachine(t).config(Config{ID: "plain"}).withDefaults())
	if err != nil {
		t.Fatal(err)
	}
	p.listReady.Store(true) // by the test
	t.Cleanup(func() { p.Shutdown() })
	return p
}

// What a gossip sends cannot be read on the wire.
func TestGossipEncrypts(t *testing.T) {
	w := onMachine(t)
	const words = "attack at dawn"
	a := w.talk("a")
	wire := plain(t)
	addr := wire.relay.Addr().String()

	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	socket.SetDeadline(time.Now().Add(ample))
	a.send(socket.LocalAddr().String(), []byte(words))
	packet := make([]byte, udpBytes)
	if n, _, err := socket.ReadFrom(packet); err != nil || n < len(words) || bytes.Contains(packet, []byte(words)) {
		t.Errorf("packet %q, %v", packet[:n], err)
	}

	if err := a.sendReliable(t.Context(), addr, []byte(words)); err != nil {
		t.Fatal(err)
	}
	select {
	case s := <-wire.StreamCh():
		defer s.Close()
		s.SetDeadline(time.Now().Add(ample))
		b, err := io.ReadAll(s)
		if err != nil || len(b) < len(words) || bytes.Contains(b, []byte(words)) {
			t.Errorf("stream %q, %v", b, err)
		}
	case <-time.After(ample):
		t.Fatal("no stream")
	}
}

// A listener hears the messages that memberlist understands.
type listener struct {
	delegate
	heard chan string
}

func (l listener) NotifyMsg(b []byte) { l.heard <- string(b) }

// Messages that are not encrypted are dropped, from strangers and even from those
// who know the secret. That they would be understood otherwise shows a memberlist
// without a key.
func TestGossipDropsUnencrypted(t *testing.T) {
	w := onMachine(t)
	packet := []byte("\x08packet")
	stream := []byte("\x08\x81\xaaUserMsgLen\x06stream") // msgpack: a map of one

	open := plain(t)
	heard := make(chan string, 2)
	conf := memberlist.DefaultLocalConfig()
	conf.Transport, conf.Delegate = open, listener{delegate{&gossip{port: open}}, heard}
	conf.Logger, _ = zap.NewStdLogAt(zap.NewNop(), zap.DebugLevel)
	list, err := memberlist.Create(conf)
	if err != nil {
		t.Fatal(err)
	}
	defer list.Shutdown()

	sender := plain(t)
	shut := func(to string) {
		if _, err := sender.WriteTo(packet, to); err != nil {
			t.Fatal(err)
		}
		c, err := sender.DialTimeout(to, ample)
		if err != nil {
			t.Fatal(err)
		}
		c.Write(stream)
		io.Copy(io.Discard, c) // until the receiver has done with it
		c.Close()
	}
	shut(open.relay.Addr().String())
	got := talker{heard: make(chan string, 2)}
	for range 2 {
		select {
		case s := <-heard:
			got.heard <- s
		case <-time.After(ample):
			t.Fatal("the memberlist without a key does not understand the message")
		}
	}

	a := w.talk("a")
	b := w.talk("b", a.addr())
	shut(a.addr())
	for _, msg := range []string{"after", "last"} { // of two packets the second may come first
		b.send(a.addr(), []byte(msg))
		a.hears(w, msg)
	}
}

// Packets of a run with another secret, or of another run with the same, are
// dropped.
func TestGossipDropsForeign(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		b := w.talk("b", a.addr())
		for _, cfg := range []Config{
			{ID: "x", Secret: []byte("another secret, long enough")},
			{ID: "y", Run: "other"},
		} {
			w.talkWith(cfg).send(a.addr(), []byte("foreign"))
		}
		for _, msg := range []string{"own", "last"} {
			b.send(a.addr(), []byte(msg))
			a.hears(w, msg)
		}
	})
}

// stacks returns the goroutines whose stacks mention a string.
func stacks(mention string) []string {
	buf := make([]byte, 1<<22)
	var found []string
	for s := range strings.SplitSeq(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
		if strings.Contains(s, mention) && !strings.Contains(s, "stacks(") {
			found = append(found, s)
		}
	}
	return found
}

// When close returns, at once, nothing of ours is left, though streams and messages were
// under way; memberlist's own goroutines follow.
func TestGossipCloseLeaksNothing(t *testing.T) {
	inMemory(t, func(w *world) {
		a := w.talk("a")
		b := w.talk("b", a.addr())
		mute := w.listenMute()
		silent, err := w.host.Dial(w.ctx, a.addr()) // and says no hello
		if err != nil {
			w.Fatal(err)
		}
		defer silent.Close()
		big := make([]byte, 2*maxFragmented) // only a stream carries it
		for range 2 * maxQueued {
			a.send(mute, big)
			b.send(a.addr(), big)
		}
		probed := make(chan relay.Verdict, 1)
		go func() { probed <- a.port.relay.Probe(context.Background(), "x", mute) }()
		synctest.Wait() // all of that is under way

		began := time.Now()
		a.close()
		b.close()
		if took := time.Since(began); took > 0 {
			w.Errorf("close took %v", took)
		}
		if got := <-probed; got != relay.Unknown {
			w.Errorf("the probe that was cut short says %v", got)
		}
		synctest.Wait()
		for _, ours := range []string{"membership.(*port)", "(*sendQueue)", "(*gossip)", "hello.(*Identity)", "internal/relay."} {
			if left := stacks(ours); len(left) > 0 {
				w.Fatalf("left after close:\n%s", strings.Join(left, "\n\n"))
			}
		}
		if err := a.close(); err != nil {
			w.Errorf("closed again: %v", err)
		}
	})
}

// A port is taken for TCP, for UDP, or is none of this host.
func TestBindErrors(t *testing.T) {
	w := onMachine(t)
	a := w.talk("a")
	s, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for _, tt := range []struct{ bind, want string }{
		{a.addr(), "taken by another process: choose another port"},
		{s.LocalAddr().String(), "taken by another process: choose another port"},
		{"192.0.2.1:0", "not an address of this host"},
	} {
		cfg := w.config(Config{ID: "b"}).withDefaults()
		cfg.Bind, cfg.Found = tt.bind, true
		g, err := startGossip(t.Context(), cfg, func(string, []byte) {})
		if err == nil {
			g.close()
			t.Errorf("bound %s", tt.bind)
		} else if !strings.Contains(err.Error(), tt.bind) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("bind %s: %q, want it to say %q", tt.bind, err, tt.want)
		}
	}
}

// What is advertised can be reached, whatever was bound.
func TestAdvertise(t *testing.T) {
	if !labtest.OnHost(t) {
		return
	}

	for _, tt := range []struct{ bind, advertise, want string }{
		{"127.0.0.1:0", "", "127.0.0.1:PORT"},
		{"127.0.0.1:0", "10.1.2.3", "10.1.2.3:PORT"},
		{"127.0.0.1:0", "10.1.2.3:77", "10.1.2.3:77"},
		{"127.0.0.1:0", "fd00::1", "[fd00::1]:PORT"},
		{"127.0.0.1:0", "[fd00::1]:77", "[fd00::1]:77"},
		{"127.0.0.1:0", "0.0.0.0", ""},
		{"0.0.0.0:0", "", hostAddr().String() + ":PORT"},
	} {
		cfg := Config{ID: "a", Secret: []byte(testSecret), Bind: tt.bind, Advertise: tt.advertise}.withDefaults()
		p, err := listen(cfg)
		if err != nil {
			if tt.want != "" {
				t.Errorf("bind %s, advertise %q: %v", tt.bind, tt.advertise, err)
			}
			continue
		}
		p.Shutdown()
		port := fmt.Sprint(relay.AddrPort(p.listener.Addr()).Port())
		if got, want := p.relay.Listens.String(), strings.Replace(tt.want, "PORT", port, 1); got != want {
			t.Errorf("bind %s, advertise %q: %s, want %s", tt.bind, tt.advertise, got, want)
		}
	}
}

// A worker that is stuck keeps a bounded number of messages, in order, and does
// not hold up those for others; the rest is dropped.
func TestSendQueue(t *testing.T) {
	started, release := make(chan string, 100), make(chan struct{})
	var mu sync.Mutex
	sent := map[string][]string{}
	o := &sendQueue{log: zap.NewNop(), queues: make(map[string][][]byte), send: func(addr string, b []byte) error {
		started <- addr
		if addr == "slow" {
			<-release
		}
		mu.Lock()
		defer mu.Unlock()
		sent[addr] = append(sent[addr], string(b))
		return errors.New("which is logged, no more")
	}}
	o.put("slow", []byte("first"))
	<-started
	for i := range 3 * maxQueued {
		o.put("slow", fmt.Append(nil, i))
	}
	o.put("quick", []byte("hello"))
	if got := <-started; got != "quick" {
		t.Fatalf("a worker for %s started", got)
	}
	close(release)
	for range maxQueued {
		<-started
	}
	o.close()
	want := []string{"first"}
	for i := range maxQueued {
		want = append(want, fmt.Sprint(i))
	}
	if !slices.Equal(sent["slow"], want) {
		t.Errorf("sent %q, want %q", sent["slow"], want)
	}
	o.put("quick", []byte("too late"))
	if len(o.queues) != 0 || len(sent["quick"]) != 1 {
		t.Errorf("after close: queues %v, sent %q", o.queues, sent["quick"])
	}
}

// The number of workers is bounded too.
func TestSendQueueWorkers(t *testing.T) {
	release := make(chan struct{})
	o := &sendQueue{log: zap.NewNop(), queues: make(map[string][][]byte), send: func(string, []byte) error {
		<-release
		return nil
	}}
	for i := range 2 * maxQueues {
		o.put(fmt.Sprint(i), []byte("x"))
	}
	o.mu.Lock()
	n := len(o.queues)
	o.mu.Unlock()
	if n != maxQueues {
		t.Errorf("%d workers, want %d", n, maxQueues)
	}
	close(release)
	o.close()
}
