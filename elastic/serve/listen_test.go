package serve

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// await polls until the condition holds.
func await(condition func() bool) {
	for !condition() {
		time.Sleep(time.Millisecond)
	}
}

// A client sends inference requests on one connection, and never retries.
type client struct {
	net.Conn
	reader *bufio.Reader
}

func dial(t *testing.T, listener net.Listener) client {
	t.Helper()
	conn, err := net.Dial("tcp", listener.Addr().String())
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return client{conn, bufio.NewReader(conn)}
}

// send sends a request, but withholds the last missing bytes of its body.
func (c client) send(body string, missing int) {
	fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: test\r\nContent-Length: %d\r\n\r\n%s", inferPath, len(body)+missing, body)
}

// receive returns the next response, or the status 0 and the text of an error.
func (c client) receive() (status int, body string) {
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return 0, err.Error()
	}
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

func (c client) expect(t *testing.T, want int) {
	t.Helper()
	if status, body := c.receive(); status != want {
		t.Errorf("got %d %s, want %d", status, body, want)
	}
}

func TestListenDefaultsToLoopback(t *testing.T) {
	for _, address := range []string{"0", ":0", "127.0.0.1:0"} {
		listener, err := Listen(address)
		must(t, err)
		if !listener.Addr().(*net.TCPAddr).IP.IsLoopback() {
			t.Errorf("%q listens at %v", address, listener.Addr())
		}
		listener.Close()
	}

	for _, address := range []string{"", ":", "localhost", "http://localhost:8000", "99999"} {
		if _, err := Listen(address); err == nil {
			t.Errorf("%q is accepted", address)
		}
	}
}

func TestLargeBodyIsRefusedBeforeItArrives(t *testing.T) {
	web := httptest.NewServer(start(t, Config{MaxBodyBytes: 1000}))
	defer web.Close()

	c := dial(t, web.Listener)
	c.send("", 1e6)
	c.expect(t, 413)

	fmt.Fprint(c, strings.Repeat(" ", 1e6))
	c.send(requestFor(1), 0)
	c.expect(t, 200)
}

// A pipeListener accepts connections in memory, whose deadlines follow virtual time.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if conn, ok := <-l; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error {
	close(l)
	return nil
}

func (pipeListener) Addr() net.Addr { return new(net.UnixAddr) }

func (l pipeListener) dial() client {
	near, far := net.Pipe()
	l <- far
	return client{near, bufio.NewReader(near)}
}

func TestClientsThatStallOrLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{DrainDelay: -1})
		listener := make(pipeListener)
		go s.Serve(t.Context(), listener)

		stalled, patient, leaving := listener.dial(), listener.dial(), listener.dial()
		stalled.send("{", 100)
		patient.send(requestFor(takesMinute), 0)
		synctest.Wait()
		leaving.send(requestFor(1), 0)
		synctest.Wait()
		expectMetric(t, s, "queue_length", 1)

		leaving.Close()
		synctest.Wait()
		expectMetric(t, s, "queue_length", 0)

		stalled.expect(t, 408)
		stalled.expect(t, 0)
		patient.expect(t, 200)
		synctest.Wait()
	})
}

func TestServeDrains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := start(t, Config{})
		listener := make(pipeListener)
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error)
		go func() { served <- s.Serve(ctx, listener) }()

		early := listener.dial()
		early.send(requestFor(takesMinute), 0)
		time.Sleep(50 * time.Second)
		cancel()

		time.Sleep(DefaultDrainDelay / 2)
		expect(t, call(s, "GET", "/v2/health/ready", ""), 503, "shutting down")
		late := listener.dial()
		late.send(requestFor(1), 0)

		early.expect(t, 200)
		late.expect(t, 200)
		must(t, <-served)
	})
}
