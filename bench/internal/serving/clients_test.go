package serving

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"
)

// images returns pixels from 0 to 255. As in MNIST, four fifths are zero.
func images(n int) []float32 {
	x := make([]float32, n*features)
	for i := 0; i < len(x); i += 5 {
		x[i] = float32(i % 256)
	}
	return x
}

// encodeRequest returns a whole HTTP request, so that the clients need little CPU time. encoding is "json" or "binary".
func encodeRequest(t testing.TB, encoding string, rows int) []byte {
	const start = "POST /v2/models/m/infer HTTP/1.1\r\nHost: bench\r\nContent-Length: %d\r\n"
	input := fmt.Sprintf(`"name":"x","datatype":"FP32","shape":[%d,%d]`, rows, features)

	if encoding == "json" {
		data, err := json.Marshal(images(rows))
		must(t, err)
		text := fmt.Sprintf(`{"inputs":[{%s,"data":%s}]}`, input, data)
		return fmt.Appendf(nil, start+"\r\n%s", len(text), text)
	}

	data, err := binary.Append(nil, binary.LittleEndian, images(rows))
	must(t, err)
	text := fmt.Sprintf(`{"inputs":[{%s,"parameters":{"binary_data_size":%d}}],"parameters":{"binary_data_output":true}}`, input, len(data))
	return fmt.Appendf(nil, start+"Inference-Header-Content-Length: %d\r\n\r\n%s%s", len(text)+len(data), len(text), text, data)
}

// A client has one connection.
type client struct {
	net.Conn
	reader *bufio.Reader
}

func dial(t testing.TB, address string) client {
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return client{conn, bufio.NewReader(conn)}
}

func (c client) roundTrip(request []byte) (status int, err error) {
	if _, err := c.Write(request); err != nil {
		return 0, err
	}
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return 0, err
	}
	_, err = io.Copy(io.Discard, response.Body)
	return response.StatusCode, err
}

// latencies collects the milliseconds that requests took, as their clients saw them.
type latencies struct {
	mu                sync.Mutex
	answered, refused []float64
}

func (l *latencies) measure(t testing.TB, c client, request []byte) {
	began := time.Now()
	status, err := c.roundTrip(request)
	took := 1e3 * time.Since(began).Seconds()

	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil && status == http.StatusOK:
		l.answered = append(l.answered, took)
	case err == nil && status == http.StatusServiceUnavailable:
		l.refused = append(l.refused, took)
	case !t.Failed():
		t.Errorf("status %d, error %v", status, err)
	}
}

// closedLoop runs clients that each send a request as soon as they have a response. It returns the answers per second.
func (l *latencies) closedLoop(t testing.TB, address string, request []byte, clients int, duration time.Duration) float64 {
	before := len(l.answered)
	began := time.Now()

	var running sync.WaitGroup
	for range clients {
		c := dial(t, address)
		running.Go(func() {
			for more := true; more; more = time.Since(began) < duration {
				l.measure(t, c, request)
			}
		})
	}

	running.Wait()
	return float64(len(l.answered)-before) / time.Since(began).Seconds()
}

// openLoop sends requests at a fixed rate, whether or not earlier ones have been answered, as long as one of the
// idle clients is free.
func (l *latencies) openLoop(t testing.TB, idle chan client, request []byte, perSecond float64, duration time.Duration) {
	began := time.Now()

	var running sync.WaitGroup
	for sent := 1.0; time.Since(began) < duration; sent++ {
		c := <-idle
		running.Go(func() {
			l.measure(t, c, request)
			idle <- c
		})

		next := time.Duration(sent / perSecond * float64(time.Second))
		time.Sleep(next - time.Since(began))
	}
	running.Wait()
}

func quantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return math.NaN()
	}
	return slices.Sorted(slices.Values(values))[int(q*float64(len(values)))]
}

func median(values []float64) float64 { return quantile(values, 0.5) }
