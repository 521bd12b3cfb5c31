package reach

import (
	"io"
	"net"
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

// TestMeasure checks that only a missing echo counts as a lost packet, and not a failed dial.
func TestMeasure(t *testing.T) {
	t.Parallel()
	packet := listenWith(t, Serve)
	bulk, stranger := packet, packet
	bulk.IsBulk = true
	stranger.Target.Name = "there"
	swallowed := listenWith(t, func(_ byte, c net.Conn) {
		_ = c.SetDeadline(time.Time{})
		_, _ = io.Copy(io.Discard, c)
	})

	got := Measure(t.Context(), []Trial{packet, bulk, stranger, swallowed})
	if got[0].LosesPackets || got[1].Rate <= 0 || got[2] != (Measurement{}) || !got[3].LosesPackets {
		t.Errorf("an echo, bulk data, another host and no echo: %+v", got)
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
	received := make(chan []byte)
	trial := listenWith(t, func(kind byte, c net.Conn) {
		_ = c.SetDeadline(time.Time{})
		var source io.Reader = c
		if kind == Ping {
			source = io.TeeReader(c, c)
		}
		data, _ := io.ReadAll(source)
		c.Close()
		received <- data
	})

	Measure(t.Context(), []Trial{trial})
	packet := <-received

	var bulk []byte
	for range 2 {
		c, err := Dial(t.Context(), trial.Addr, trial.Target, Bulk)
		if err != nil {
			t.Fatal(err)
		}
		SendBulk(c, time.Minute, 4*bufferBytes)
		bulk = append(bulk, <-received...)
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
