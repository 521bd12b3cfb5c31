package rtc

import (
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/slow"
)

// A link and the kernel's TCP on one line between two network namespaces. pion opens its sockets in
// goroutines of its own, which cannot be moved to a namespace, so each end of the link is a process.

var (
	tcpControl = flag.String("tcp", "reno", "BenchmarkBesideTCP: the kernel's congestion control")
	queueTime  = flag.Duration("queue", 5*time.Millisecond, "BenchmarkBesideTCP: the length of the line's queue")
)

const (
	// headStart is how long the first flow is alone, and then how long both run before they are measured.
	headStart = 5 * time.Second
	// countedBytes is the size of the link's frames, and so the resolution of the measurement.
	countedBytes = 32 << 10

	roleEnv    = "RING_RTC_TEST_ROLE"
	addressEnv = "RING_RTC_TEST_ADDRESS"
)

// BenchmarkBesideTCP reports how much of a line the payloads of a link and of a TCP flow fill. An
// iteration is one second. It needs root, and on a busy machine real-time priority:
//
//	go test ./ring/rtc -run '^$' -bench BesideTCP -benchtime 30x -timeout 1h -exec 'chrt -r 1'
func BenchmarkBesideTCP(b *testing.B) {
	if err := lab.Possible(); err != nil {
		b.Skip(err)
	}

	// This process is the line. When it pauses to collect garbage, packets bunch and overflow the queue.
	defer debug.SetGCPercent(debug.SetGCPercent(2000))

	for _, mbit := range []float64{5, 20, 100} {
		for _, rtt := range []time.Duration{10 * time.Millisecond, 40 * time.Millisecond, 80 * time.Millisecond} {
			for _, order := range []string{"first", "second", "alone", "none"} {
				b.Run(fmt.Sprintf("mbit=%v/rtt=%v/link=%s", mbit, rtt, order), func(b *testing.B) {
					benchmarkBesideTCP(b, slow.Line{Rate: mbit * 1e6 / 8, RTT: rtt}, order)
				})
			}
		}
	}
}

func benchmarkBesideTCP(b *testing.B, line slow.Line, order string) {
	world := lab.New()
	b.Cleanup(world.Close)
	from := newHost(b, world, line)
	to := newHost(b, world, slow.Line{RTT: line.RTT})

	var frames, tcpBytes counter
	switch order {
	case "first":
		startLink(b, from, to, &frames)
		time.Sleep(headStart)
		startTCP(b, from, to, &tcpBytes)
	case "second":
		startTCP(b, from, to, &tcpBytes)
		time.Sleep(headStart)
		startLink(b, from, to, &frames)
	case "alone":
		startLink(b, from, to, &frames)
	case "none":
		startTCP(b, from, to, &tcpBytes)
	}
	time.Sleep(headStart)

	frames.Store(0)
	tcpBytes.Store(0)
	for b.Loop() {
		time.Sleep(time.Second)
	}

	percent := line.Rate * b.Elapsed().Seconds() / 100
	b.ReportMetric(float64(frames.Load())*countedBytes/percent, "link%")
	b.ReportMetric(float64(tcpBytes.Load())/percent, "tcp%")
	b.ReportMetric(0, "ns/op")
}

// A counter counts the bytes that are written to it.
type counter struct{ atomic.Int64 }

func (c *counter) Write(p []byte) (int, error) {
	c.Add(int64(len(p)))
	return len(p), nil
}

func newHost(b *testing.B, world *lab.Net, line slow.Line) *lab.Host {
	site := world.Internet.Site(lab.Gate{}, line)
	site.SetQueue(*queueTime)
	host, err := site.Host()
	if err != nil {
		b.Fatal(err)
	}
	return host
}

// startTCP starts a TCP flow that lasts until the benchmark ends.
func startTCP(b *testing.B, from, to *lab.Host, received *counter) {
	var listener net.Listener
	err := to.Do(func() (err error) {
		listener, err = net.Listen("tcp", net.JoinHostPort(to.Addr.String(), "0"))
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	defer listener.Close()

	var sender net.Conn
	err = from.Do(func() (err error) {
		dialer := net.Dialer{Timeout: patience, Control: setCongestionControl}
		sender, err = dialer.Dial("tcp", listener.Addr().String())
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	receiver, err := listener.Accept()
	if err != nil {
		b.Fatal(err)
	}

	var wg sync.WaitGroup
	wg.Go(func() { io.Copy(received, receiver) })
	wg.Go(func() {
		piece := make([]byte, 64<<10)
		for {
			if _, err := sender.Write(piece); err != nil {
				return
			}
		}
	})
	b.Cleanup(func() {
		sender.Close()
		receiver.Close()
		wg.Wait()
	})
}

func setCongestionControl(_, _ string, c syscall.RawConn) (result error) {
	err := c.Control(func(fd uintptr) {
		result = syscall.SetsockoptString(int(fd), syscall.IPPROTO_TCP, syscall.TCP_CONGESTION, *tcpControl)
	})
	if err != nil {
		return err
	}
	return result
}

// startLink starts both ends of a link that lasts until the benchmark ends, and waits for its first frame.
func startLink(b *testing.B, from, to *lab.Host, frames *counter) {
	sender := linkEnd(b, from, "sender")
	receiver := linkEnd(b, to, "receiver")
	receiver.Stderr = frames

	var err error
	if receiver.Stdin, err = sender.StdoutPipe(); err != nil {
		b.Fatal(err)
	}
	if sender.Stdin, err = receiver.StdoutPipe(); err != nil {
		b.Fatal(err)
	}

	for host, cmd := range map[*lab.Host]*exec.Cmd{from: sender, to: receiver} {
		if err := host.Do(cmd.Start); err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { cmd.Wait() })
	}
	waitFor(b, "the first frame", func() bool { return frames.Load() > 0 })
}

func linkEnd(b *testing.B, host *lab.Host, role string) *exec.Cmd {
	cmd := exec.CommandContext(b.Context(), os.Args[0], "-test.run=^TestLinkEnd$", "-test.timeout=1h")
	cmd.Env = append(os.Environ(), roleEnv+"="+role, addressEnv+"="+host.Addr.String())
	return cmd
}

// TestLinkEnd is a process of BenchmarkBesideTCP, and runs until it is killed. Signals travel over its
// standard input and output. The receiver writes one byte to its standard error for each frame.
func TestLinkEnd(t *testing.T) {
	role := os.Getenv(roleEnv)
	if role == "" {
		t.Skip("only run by BenchmarkBesideTCP")
	}

	peer := map[string]string{"sender": "receiver", "receiver": "sender"}[role]
	local := func() netip.Addr { return netip.MustParseAddr(os.Getenv(addressEnv)) }
	tr, err := New(Config{ID: role, Signal: newPipe(peer, os.Stdout, os.Stdin), Local: local})
	if err != nil {
		t.Fatal(err)
	}

	if role == "sender" {
		l := (<-dial(t.Context(), tr, peer, 1, 0)).must(t)
		body := make([]byte, countedBytes)
		for {
			send(t, l, 0, body)
		}
	}

	l := (<-accept(t.Context(), tr, peer, 1, 0)).must(t)
	for {
		if _, err := l.Next(); err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(os.Stderr, ".")
	}
}
