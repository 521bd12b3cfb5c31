package reach

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"
)

// What a connection carries after the greeting:
//
//	dialer                                 listener
//	  | Ping: any bytes <-------------------> |   echoed
//
//	  | Bulk: nanoseconds, data ------------> |   counted for that long, or to its end
//	  | <----------------- bytes, nanoseconds |
//
// The numbers are big-endian, of 8 bytes each.

// Bulk is the kind of connection for SendBulk.
const Bulk = 'b'

const (
	dialTime  = 2 * time.Second
	visitTime = 20 * time.Second // the deadline of a connection at the listener

	// lossTime is how long an answer may be overdue. TCP retransmits a packet three times meanwhile.
	lossTime = 1500 * time.Millisecond

	// A sample of the speed ends at the first of these limits. Between distant hosts it lasts for sampleDials
	// times as long as the dial, because TCP needs some round trips to reach its speed.
	sampleBytes   = 32 << 20
	sampleTime    = 100 * time.Millisecond
	sampleDials   = 5
	longestSample = time.Second

	bufferBytes = 256 << 10
)

// A Trial asks for one measurement of the path to an address of another host.
type Trial struct {
	Addr   string `json:"addr"`
	Target Target `json:"target"`
	IsBulk bool   `json:"is_bulk,omitempty"` // sample the speed; otherwise send full packets there and back
}

// A Measurement is the result of a Trial. It is zero if the address could not be dialed.
type Measurement struct {
	Source       netip.Addr `json:"source,omitzero"`         // the dialer's own address on this path
	LosesPackets bool       `json:"loses_packets,omitempty"` // small packets keep arriving, but full ones do not
	Rate         float64    `json:"rate,omitempty"`          // bytes/s
}

// Measure runs the trials concurrently. The listeners must use Serve.
func Measure(ctx context.Context, trials []Trial) []Measurement {
	all := make([]Measurement, len(trials))
	var running sync.WaitGroup
	for i, t := range trials {
		running.Go(func() { all[i] = t.run(ctx) })
	}
	running.Wait()
	return all
}

func (t Trial) run(ctx context.Context) Measurement {
	kind := byte(Ping)
	if t.IsBulk {
		kind = Bulk
	}

	dialing, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	begin := time.Now()
	c, err := Dial(dialing, t.Addr, t.Target, kind)
	if err != nil {
		return Measurement{}
	}
	defer c.Close()
	dialed := time.Since(begin)

	m := Measurement{Source: c.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()}
	if t.IsBulk {
		span := min(max(sampleTime, sampleDials*dialed), longestSample)
		m.Rate = SendBulk(c, span, sampleBytes)
	} else {
		m.LosesPackets = t.losesPackets(ctx, c)
	}
	return m
}

// SendBulk sends data for the time span, but no more than limit bytes, and closes c. It returns the bytes per second that
// the listener has received, or 0 if the data or the answer has not arrived.
func SendBulk(c *net.TCPConn, span time.Duration, limit int64) float64 {
	var writing sync.WaitGroup
	defer writing.Wait()
	defer c.Close()
	_ = c.SetLinger(0) // data that is still queued would slow down the next measurement
	_ = c.SetDeadline(time.Now().Add(span + lossTime))

	writing.Go(func() {
		err := binary.Write(c, binary.BigEndian, span)
		data := newNoise(bufferBytes)
		for rest := limit; rest > 0 && err == nil; rest -= bufferBytes {
			_, err = c.Write(data.next()[:min(rest, bufferBytes)])
		}
		_ = c.CloseWrite()
	})

	var count bulkCount
	if binary.Read(c, binary.BigEndian, &count) != nil || count.Took <= 0 {
		return 0
	}
	return float64(count.Bytes) / count.Took.Seconds()
}

// A bulkCount is the listener's answer to bulk data.
type bulkCount struct {
	Bytes int64
	Took  time.Duration
}

// Serve answers a connection of a Listener. It ignores errors: the dialer detects a missing reply.
func Serve(kind byte, c net.Conn) {
	_ = c.SetDeadline(time.Now().Add(visitTime))
	if kind == Bulk {
		_ = receiveBulk(c)
		return
	}
	_, _ = io.Copy(c, io.LimitReader(c, 1<<20))
}

func receiveBulk(c net.Conn) error {
	buffer := make([]byte, bufferBytes)
	var span time.Duration
	err := binary.Read(c, binary.BigEndian, &span)
	if err != nil {
		return err
	}

	var count bulkCount
	begin := time.Now()
	_ = c.SetReadDeadline(begin.Add(min(span, longestSample)))
	for err == nil {
		var n int
		n, err = c.Read(buffer)
		count.Bytes += int64(n)
	}
	count.Took = time.Since(begin)
	if err := binary.Write(c, binary.BigEndian, count); err != nil {
		return err
	}

	// Closing with unread data would reset the connection, perhaps before the dialer has the answer.
	_ = c.SetReadDeadline(time.Now().Add(lossTime))
	_, err = io.Copy(io.Discard, c)
	return err
}
