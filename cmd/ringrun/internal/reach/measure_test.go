package reach

import (
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
)

// listenWith returns a trial of a listener on loopback.
func listenWith(t *testing.T, serve func(byte, net.Conn)) Trial {
	t.Helper()
	l, err := Listen("127.0.0.1", 0, Token{1}, "here", serve)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	return Trial{Addr: "127.0.0.1", Target: Target{"here", l.Addr().Port, Token{1}}}
}

func TestMeasure(t *testing.T) {
	t.Parallel()
	packet := listenWith(t, Serve)
	bulk, stranger := packet, packet
	bulk.IsBulk = true
	stranger.Target.Name = "there"

	got := Measure(t.Context(), []Trial{packet, bulk, stranger})
	if !got[0].Source.IsValid() || got[0].LosesPackets || got[1].Rate <= 0 || got[2] != (Measurement{}) {
		t.Errorf("an echo, bulk data and another host: %+v", got)
	}
}

// echoIf returns a trial of a listener that echoes a connection if passes accepts the length of its first data.
func echoIf(t *testing.T, passes func(length int) bool) Trial {
	return listenWith(t, func(_ byte, c net.Conn) {
		_ = c.SetDeadline(time.Time{})
		first := make([]byte, 2)
		n, _ := c.Read(first)

		answers := io.Discard
		if passes(n) {
			answers = c
		}
		_, _ = answers.Write(first[:n])
		_, _ = io.Copy(answers, c)
	})
}

func TestLossOfLargePacketsNeedsProof(t *testing.T) {
	t.Parallel()
	var hasLostOne atomic.Bool
	paths := []struct {
		what   string
		passes func(length int) bool
		want   bool
	}{
		{"only small packets pass", func(length int) bool { return length == 1 }, true},
		{"the host stalls", func(int) bool { return false }, false},
		{"one packet is unlucky", func(int) bool { return hasLostOne.Swap(true) }, false},
		{"all packets are late", func(int) bool {
			time.Sleep(2 * time.Second)
			return true
		}, false},
	}

	var trials []Trial
	for _, p := range paths {
		trials = append(trials, echoIf(t, p.passes))
	}
	for i, got := range Measure(t.Context(), trials) {
		if !got.Source.IsValid() || got.LosesPackets != paths[i].want {
			t.Errorf("%s: %+v, want LosesPackets %v", paths[i].what, got, paths[i].want)
		}
	}
}

func TestBulkIsBounded(t *testing.T) {
	t.Parallel()
	received := make(chan int64, 1)
	trial := listenWith(t, func(_ byte, c net.Conn) {
		n, _ := io.Copy(io.Discard, c)
		received <- n
	})
	c, err := Dial(t.Context(), trial.Addr, trial.Target, Bulk)
	if err != nil {
		t.Fatal(err)
	}

	const header, limit = 8, bufferBytes + 1000
	if rate := SendBulk(c, time.Minute, limit); rate != 0 {
		t.Errorf("without an answer the rate is %v, want 0", rate)
	}
	if n := <-received; n != header+limit {
		t.Errorf("%d bytes have arrived, want %d", n, header+limit)
	}
}

// TestDataIsIncompressible compresses what some trials send, with a window that holds all of it.
func TestDataIsIncompressible(t *testing.T) {
	t.Parallel()
	received := map[byte]chan []byte{Ping: make(chan []byte, fullPackets+1), Bulk: make(chan []byte, 1)}
	trial := listenWith(t, func(kind byte, c net.Conn) {
		_ = c.SetDeadline(time.Time{})
		var source io.Reader = c
		if kind == Ping {
			source = io.TeeReader(c, c)
		}
		data, _ := io.ReadAll(source)
		c.Close()
		received[kind] <- data
	})

	Measure(t.Context(), []Trial{trial})
	packet := <-received[Ping]
	for len(packet) <= smallEchoes { // on a busy machine a trial has further connections
		packet = <-received[Ping]
	}

	var bulk []byte
	for range 2 {
		c, err := Dial(t.Context(), trial.Addr, trial.Target, Bulk)
		if err != nil {
			t.Fatal(err)
		}
		SendBulk(c, time.Minute, 4*bufferBytes)
		bulk = append(bulk, <-received[Bulk]...)
	}

	compressor, err := zstd.NewWriter(nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, data := range [][]byte{packet, bulk} {
		if size := len(compressor.EncodeAll(data, nil)); len(data) == 0 || size < len(data)*99/100 {
			t.Errorf("%d bytes are compressed to %d", len(data), size)
		}
	}
}
