package lab_test

import (
	"io"
	"net"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/slow"
)

// connect opens a TCP connection from a to b.
func connect(t testing.TB, a, b *lab.Host) (from, to net.Conn) {
	t.Helper()
	var l net.Listener
	err := b.Do(func() (err error) {
		l, err = net.Listen("tcp", net.JoinHostPort(b.Addr.String(), "0"))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	err = a.Do(func() (err error) {
		from, err = net.DialTimeout("tcp", l.Addr().String(), 5*time.Second)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if to, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { from.Close(); to.Close() })
	return from, to
}

func TestPairReachesOnlyItself(t *testing.T) {
	for _, line := range []slow.Line{{Rate: 1e9}, {Rate: 1e7, RTT: time.Millisecond}} {
		pair, err := newNet(t).Pair(line)
		if err != nil {
			t.Fatal(err)
		}
		connect(t, pair[0], pair[1])

		for i, h := range pair {
			words := h.Command("ip", "route")
			routes, err := exec.Command(words[0], words[1:]...).Output()
			if want := pair[1-i].Addr.String() + " dev eth0 scope link"; err != nil || strings.TrimSpace(string(routes)) != want {
				t.Errorf("%+v: the routes are %q, %v; want %q", line, routes, err, want)
			}
		}
	}
}

func BenchmarkTCP(b *testing.B) {
	for _, tt := range []struct {
		name string
		line slow.Line
	}{
		{"none", slow.Line{}},
		{"1gbit", slow.Line{Rate: 1e9 / 8}},
		{"100mbit_20ms", slow.Line{Rate: 100e6 / 8, RTT: 20 * time.Millisecond}},
		{"100mbit_80ms", slow.Line{Rate: 100e6 / 8, RTT: 80 * time.Millisecond}},
		{"100mbit_80ms_1%", slow.Line{Rate: 100e6 / 8, RTT: 80 * time.Millisecond, Loss: 0.01}},
	} {
		b.Run(tt.name, func(b *testing.B) {
			n := newNet(b)
			from, to := connect(b, newHost(b, n.Internet.Site(lab.Gate{}, tt.line)), newHost(b, n.Internet.Site(lab.Gate{}, tt.line)))
			piece := make([]byte, 1<<20)
			go io.Copy(io.Discard, from)
			b.SetBytes(1 << 20)
			go func() {
				for {
					if _, err := from.Write(piece); err != nil {
						return
					}
				}
			}()
			for b.Loop() {
				if _, err := io.ReadFull(to, piece); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
