package serving

import (
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/serve"
	"github.com/ringrun/ringrun/ring/ringtest"
)

var full = setup{hidden: 2048, target: serve.DefaultTarget, round: time.Second}

// figures are the results of a measurement, by their units.
type figures map[string]float64

func report(b *testing.B, measure func() figures) {
	var result figures
	for b.Loop() {
		result = measure()
	}
	for unit, value := range result {
		b.ReportMetric(value, unit)
	}
}

// BenchmarkBatches should show a ratio of at least 4, with the 99th percentile within the target.
func BenchmarkBatches(b *testing.B) {
	for _, encoding := range []string{"binary", "json"} {
		b.Run(encoding, func(b *testing.B) { report(b, func() figures { return full.batches(b, encoding) }) })
	}
}

// BenchmarkOneClient should show at most 0.2 ms more than the bare handler.
func BenchmarkOneClient(b *testing.B) {
	for _, encoding := range []string{"binary", "json"} {
		b.Run(encoding, func(b *testing.B) { report(b, func() figures { return full.oneClient(b, encoding) }) })
	}
}

// BenchmarkOverload should show refusals, steady memory, and the answers within the target.
func BenchmarkOverload(b *testing.B) {
	report(b, func() figures { return full.overload(b) })
}

func TestMeasurements(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	short := setup{hidden: 16, target: time.Hour, round: 5 * time.Millisecond}
	for unit, result := range map[string]figures{
		"ratio":      short.batches(t, "json"),
		"served-ms":  short.oneClient(t, "binary"),
		"answered/s": short.overload(t),
	} {
		if !(result[unit] > 0) {
			t.Errorf("no %s in %v", unit, result)
		}
	}
}

// batches compares adaptive batches with batches of one for 32 clients, in alternating rounds.
func (s setup) batches(t testing.TB, encoding string) figures {
	const clients = 32
	request := encodeRequest(t, encoding, 1)
	batching, _ := s.startServer(t, serve.DefaultMaxBatch)
	p := newPerceptron(s.hidden)

	// The baseline gets an ample target, or refusals would take CPU time from it.
	patient := s
	patient.target = time.Hour
	single, _ := patient.startServer(t, 1)

	var l latencies
	var batched, unbatched, limit []float64
	for range 7 {
		batched = append(batched, l.closedLoop(t, batching, request, clients, s.round))
		unbatched = append(unbatched, new(latencies).closedLoop(t, single, request, clients, s.round))
		limit = append(limit, clients/passSeconds(p, clients))
	}

	return figures{
		"batched/s":      median(batched),
		"unbatched/s":    median(unbatched),
		"ratio":          median(batched) / median(unbatched),
		"forward-only/s": median(limit),
		"p99-ms":         quantile(l.answered, 0.99),
		"target-ms":      1e3 * s.target.Seconds(),
		"refused":        float64(len(l.refused)),
	}
}

// passSeconds returns the median duration of a forward pass without a server, which is the machine's limit.
func passSeconds(p *perceptron, rows int) float64 {
	x := images(rows)
	var times []float64
	for range 21 {
		began := time.Now()
		p.forward(x)
		times = append(times, time.Since(began).Seconds())
	}
	return median(times)
}

// oneClient sends series of requests to the server and to the bare handler in turn. Alternating single requests would
// favour one of them, because a pass is faster if the previous request has left the threads awake.
func (s setup) oneClient(t testing.TB, encoding string) figures {
	const series = 9
	request := encodeRequest(t, encoding, 1)
	address, bareAddress := s.startServer(t, serve.DefaultMaxBatch)
	toServer, toBare := dial(t, address), dial(t, bareAddress)

	var served, bare latencies
	began := time.Now()
	for more := true; more; more = time.Since(began) < 8*s.round {
		for range series {
			served.measure(t, toServer, request)
		}
		for range series {
			bare.measure(t, toBare, request)
		}
	}

	// The machine's speed drifts, so each request is compared with its counterpart in the next series.
	var extra []float64
	for i, took := range served.answered {
		extra = append(extra, took-bare.answered[i])
	}

	return figures{
		"served-ms":       median(served.answered),
		"bare-ms":         median(bare.answered),
		"extra-ms":        median(extra),
		"forward-only-ms": 1e3 * passSeconds(newPerceptron(s.hidden), 1),
	}
}

// overload measures the server's capacity, and then offers ten times as much for 60 rounds. A request has 32 images,
// because clients on the same CPUs could not send ten times the capacity in single images.
func (s setup) overload(t testing.TB) figures {
	request := encodeRequest(t, "binary", 32)
	address, _ := s.startServer(t, serve.DefaultMaxBatch)
	capacity := new(latencies).closedLoop(t, address, request, 4, 3*s.round)

	idle := make(chan client, 200)
	for range cap(idle) {
		idle <- dial(t, address)
	}

	var l latencies
	var memory []float64
	began := time.Now()
	for range 6 {
		l.openLoop(t, idle, request, 10*capacity, 10*s.round)
		memory = append(memory, residentMB(t, address))
	}
	seconds := time.Since(began).Seconds()

	return figures{
		"capacity/s":  capacity,
		"load-factor": float64(len(l.answered)+len(l.refused)) / seconds / capacity,
		"answered/s":  float64(len(l.answered)) / seconds,
		"refused/s":   float64(len(l.refused)) / seconds,
		"refusal-ms":  median(l.refused),
		"p50-ms":      median(l.answered),
		"p99-ms":      quantile(l.answered, 0.99),
		"target-ms":   1e3 * s.target.Seconds(),
		"first-MB":    memory[0],
		"largest-MB":  slices.Max(memory),
		"last-MB":     memory[len(memory)-1],
	}
}

// residentMB returns the server's resident memory, or NaN on a platform that does not report it.
func residentMB(t testing.TB, address string) float64 {
	response, err := http.Get("http://" + address + "/metrics")
	must(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	must(t, err)

	var size float64
	_, value, _ := strings.Cut(string(text), "\nprocess_resident_memory_bytes ")
	if _, err := fmt.Sscan(value, &size); err != nil {
		return math.NaN()
	}
	return size / 1e6
}
