package relay

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// What goes by in a long time is the rate, whatever the pieces; a little goes by at once.
func TestLimiter(t *testing.T) {
	p := &limiter{rate: 1000}
	begin := time.Unix(1000, 0)
	now := begin
	if wait := p.reserve(100, now); wait != 0 {
		t.Errorf("the first 100 bytes wait for %v", wait)
	}
	sent := 100
	for _, n := range []int{1, 700, 50, 3000, 20} {
		now = now.Add(p.reserve(n, now))
		sent += n
	}
	if got, want := now.Sub(begin), time.Duration(sent-100)*time.Millisecond; got != want {
		t.Errorf("%d bytes took %v, want %v", sent, got, want)
	}
	if wait := new(limiter).reserve(1<<30, now); wait != 0 {
		t.Errorf("without a limit it waits for %v", wait)
	}
}

// Who has ended its half of a stream still hears the last words of the other end.
func TestJoinLastWords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := new(memnet.Net).Host("127.0.0.1", "")
		a, left := connected(t, host)
		right, b := connected(t, host)
		joined := make(chan struct{})
		go func() {
			defer close(joined)
			new(limiter).splice(t.Context(), left, right)
		}()
		say := func(from, to net.Conn, words string) {
			t.Helper()
			io.WriteString(from, words)
			from.(interface{ CloseWrite() error }).CloseWrite()
			if got, err := io.ReadAll(to); string(got) != words || err != nil {
				t.Errorf("heard %q, %v; want %q", got, err, words)
			}
		}
		say(a, b, "bye")
		say(b, a, "bye, you")
		<-joined
	})
}

// connected returns the two ends of a connection.
func connected(t *testing.T, host *memnet.Host) (a, b net.Conn) {
	t.Helper()
	l, _, err := host.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed := make(chan net.Conn, 1)
	go func() {
		c, _ := host.Dial(t.Context(), l.Addr().String())
		dialed <- c
	}()
	b, err = l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return <-dialed, b
}

// A stream of which a lot has to wait ends all the same when its ends do.
func TestJoinEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, left := net.Pipe()
		right, b := net.Pipe()
		go func() {
			a.Write(make([]byte, 1000))
			a.Close()
			b.Close()
		}()
		began := time.Now()
		(&limiter{rate: 1}).splice(t.Context(), left, right)
		if took := time.Since(began); took > halfCloseTime {
			t.Errorf("it took %v", took)
		}
	})
}
