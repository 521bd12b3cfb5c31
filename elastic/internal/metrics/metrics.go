// Package metrics serves a peer's counters to Prometheus. It does no work between two scrapes.
package metrics

import (
	"net/http"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// A Reading holds a peer's counters since it started. Times are in seconds.
type Reading struct {
	ID, Transport, Codec string

	Epoch uint64 // of the view
	Rank  int    // -1 before the first view
	Size  int

	Step      uint64 // committed since the run began
	StepTimes Histogram
	Phases    map[string]float64 // total time in each phase
	Samples   uint64             // of all peers, in the steps that this peer committed
	Sent      uint64             // bytes
	Received  uint64

	Views, Joined, Lost, Retries, Breaks, Checkpoints, Missed uint64

	Bounded  map[string]uint64  // by the ID of a peer: steps in which its contribution was scaled down
	Outliers map[string]uint64  // likewise: steps in which it was far larger than the others', and was used unchanged
	Observed map[string]float64 // the latest values passed to Group.Observe
	Rows     Rows
}

// Rows counts the rows that have travelled in place of whole gradients.
type Rows struct {
	Steps uint64 `json:"steps"` // in which any did
	Total uint64 `json:"total"` // that this peer has sent in those

	// Of the last of those steps.
	Step   uint64 `json:"step"`   // its number, from 1
	Sent   uint64 `json:"sent"`   // by this peer
	Summed uint64 `json:"summed"` // different rows, from all peers
	Of     uint64 `json:"of"`     // all rows of their tables
	Width  uint64 `json:"width"`  // elements of these rows, on average
}

// A Histogram is cumulative: Counts maps each upper bound to the number of observations up to it.
type Histogram struct {
	Count  uint64
	Sum    float64
	Counts map[float64]uint64
}

// inFlight limits concurrent scrapes.
const inFlight = 4

// Handler serves what read returns, and the standard metrics of Go and of the process. read returns false
// while there is nothing to report. The registry is made at the first scrape: most peers never get one.
func Handler(read func() (Reading, bool)) http.Handler {
	serve := sync.OnceValue(func() http.Handler {
		r := prometheus.NewRegistry()
		r.MustRegister(collector(read), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
		return promhttp.HandlerFor(r, promhttp.HandlerOpts{MaxRequestsInFlight: inFlight})
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serve().ServeHTTP(w, r) })
}

// A collector turns a Reading into metrics. It is unchecked: its series are not known in advance.
type collector func() (Reading, bool)

// Describe implements [prometheus.Collector].
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector]. Only peer_info has the peer's ID as a label: the ID changes
// with each restart, which would start every series anew.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	r, ok := c()
	if !ok {
		return
	}
	emit := func(kind prometheus.ValueType, name, help string, v float64, labels prometheus.Labels) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc("ringrun_"+name, help, nil, labels), kind, v)
	}
	gauge := func(name, help string, v int) { emit(prometheus.GaugeValue, name, help, float64(v), nil) }
	counter := func(name, help string, n uint64) { emit(prometheus.CounterValue, name, help, float64(n), nil) }

	emit(prometheus.GaugeValue, "peer_info", "Always 1; names the peer, its transport and its codec.", 1,
		prometheus.Labels{"id": r.ID, "transport": r.Transport, "codec": r.Codec})
	gauge("view_epoch", "Number of the view that this peer is in; 0 before the first.", int(r.Epoch))
	gauge("view_peers", "Peers in the view.", r.Size)
	gauge("rank", "Rank of this peer in the view; -1 before the first view.", r.Rank)
	gauge("step", "Steps that the run has committed.", int(r.Step))
	ch <- prometheus.MustNewConstHistogram(prometheus.NewDesc("ringrun_step_seconds", "Time from one committed step to the next.", nil, nil),
		r.StepTimes.Count, r.StepTimes.Sum, r.StepTimes.Counts)
	for p, seconds := range r.Phases {
		emit(prometheus.CounterValue, "phase_seconds_total", "Time that this peer has spent in each phase.", seconds, prometheus.Labels{"phase": p})
	}
	counter("samples_total", "Samples of all peers in the steps that this peer has committed.", r.Samples)
	counter("sent_bytes_total", "Bytes that this peer has sent to other peers, over links or shared memory.", r.Sent)
	counter("received_bytes_total", "Bytes that this peer has received from other peers.", r.Received)
	counter("sent_rows_total", "Rows that this peer has sent in place of whole gradients.", r.Rows.Total)
	counter("views_total", "Views that this peer has been in.", r.Views)
	counter("peers_joined_total", "Peers that have joined after this peer.", r.Joined)
	counter("peers_lost_total", "Peers that disappeared without announcing that they were leaving.", r.Lost)
	counter("retries_total", "Steps that were reduced again because a ring broke.", r.Retries)
	counter("missed_steps_total", "Steps that the others made without this peer, which was late.", r.Missed)
	counter("bounded_steps_total", "Steps in which the contribution of this peer was scaled down.", r.Bounded[r.ID])
	counter("outlier_steps_total", "Steps in which the contribution of this peer was far larger than the others', and was used unchanged.", r.Outliers[r.ID])
	counter("ring_breaks_total", "Rings that broke.", r.Breaks)
	counter("checkpoints_total", "Checkpoints that this peer has written.", r.Checkpoints)
	for name, v := range r.Observed {
		emit(prometheus.GaugeValue, "observed", "Values that the training program reports, such as its loss.", v, prometheus.Labels{"name": name})
	}
}
