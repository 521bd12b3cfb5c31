package doctor

import (
	"context"
	"encoding/binary"
	"net"
	"testing"
	"time"
)

// echoBehind returns a UDP echo on loopback behind a path that delays all datagrams, and drops some.
func echoBehind(t *testing.T, delay time.Duration, drops func(number, length int) bool) Target {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	go func() {
		packet := make([]byte, 64<<10)
		for number := 0; ; number++ {
			length, from, err := conn.ReadFromUDP(packet)
			if err != nil {
				return
			}
			if !drops(number, length) {
				answer := binary.BigEndian.AppendUint32(append([]byte(nil), packet[:20]...), uint32(length))
				time.AfterFunc(delay, func() { _, _ = conn.WriteToUDP(answer, from) })
			}
		}
	}()
	return Target{Port: conn.LocalAddr().(*net.UDPAddr).Port, Token: newToken()}
}

func TestMTUIsBlamedOnlyWithProof(t *testing.T) {
	t.Parallel()
	const headerBytes = 28
	for _, tt := range []struct {
		what  string
		delay time.Duration
		drops func(number, length int) bool
		hole  int // the largest size that passes; 0: there is no black hole
	}{
		{"a far host", time.Second, func(int, int) bool { return false }, 0},
		{"a burst of losses", 0, func(number, _ int) bool { return number < 5 }, 0},
		{"a full queue", 0, func(number, length int) bool { return number < 10 && length > 1000 }, 0},
		{"a black hole", 0, func(_, length int) bool { return length+headerBytes > 1500 }, 1500},
	} {
		t.Run(tt.what, func(t *testing.T) {
			t.Parallel()
			got := findMTU(t.Context(), "127.0.0.1", echoBehind(t, tt.delay, tt.drops))

			want := got.Believed
			if tt.hole > 0 {
				want = tt.hole
			}
			if got.Believed == 0 || got.Passes != want {
				t.Errorf("got %+v, want %d to pass", got, want)
			}
		})
	}
}

func TestSilenceProvesNoMTU(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()

	if got := findMTU(ctx, "127.0.0.1", echoBehind(t, 0, func(int, int) bool { return true })); got != (MTU{}) {
		t.Errorf("got %+v, want no result", got)
	}
}
