package serve

import (
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// metrics holds the Prometheus metrics of one Server, in a registry of their own.
type metrics struct {
	handler http.Handler

	requests                               *prometheus.CounterVec
	requestSeconds, passSeconds, batchRows prometheus.Histogram
	loads, loadFailures, cacheHits         prometheus.Counter
}

func newMetrics(s *Server) *metrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	labelled := prometheus.WrapRegistererWith(prometheus.Labels{"model": s.config.Name}, registry)
	prefixed := prometheus.WrapRegistererWithPrefix("ringrun_serve_", labelled)
	factory := promauto.With(prefixed)

	// These are read from the server at each scrape.
	gauge := func(name, help string, value func() float64) {
		factory.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	gauge("queue_length", "Requests that are waiting for a forward pass.", func() float64 { return float64(s.queue.Len()) })
	gauge("batch_limit_rows", "Current maximum of rows in a forward pass.", func() float64 { return float64(s.queue.Limit()) })
	gauge("cache_bytes", "Memory of the cached predictions.", func() float64 { return float64(s.cache.size()) })
	prefixed.MustRegister(versionCollector{s})

	counter := func(name, help string) prometheus.Counter {
		return factory.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	histogram := func(name, help string, first float64, buckets int) prometheus.Histogram {
		return factory.NewHistogram(prometheus.HistogramOpts{Name: name, Help: help, Buckets: prometheus.ExponentialBuckets(first, 2, buckets)})
	}
	shortest := s.config.Target.Seconds() / 256 // so that the target is the bound of a bucket
	m := &metrics{
		handler:        promhttp.HandlerFor(registry, promhttp.HandlerOpts{}),
		requests:       factory.NewCounterVec(prometheus.CounterOpts{Name: "requests_total", Help: "Inference requests by HTTP status."}, []string{"code"}),
		requestSeconds: histogram("request_seconds", "Latency of successful inference requests.", shortest, 13),
		passSeconds:    histogram("pass_seconds", "Duration of forward passes.", shortest, 13),
		batchRows:      histogram("batch_rows", "Rows in forward passes.", 1, 11),
		loads:          counter("loads_total", "Versions of the model that were loaded."),
		loadFailures:   counter("load_failures_total", "Model files that were refused."),
		cacheHits:      counter("cache_hits_total", "Requests that were answered from the cache."),
	}

	// Prometheus sees the first increase of a series only if the series existed before.
	for _, code := range []string{"200", "500", "503"} {
		m.requests.WithLabelValues(code)
	}
	return m
}

func (m *metrics) observeRequest(status int, took time.Duration) {
	m.requests.WithLabelValues(strconv.Itoa(status)).Inc()
	if status == http.StatusOK {
		m.requestSeconds.Observe(took.Seconds())
	}
}

func (m *metrics) observePass(rows int, took time.Duration) {
	m.batchRows.Observe(float64(rows))
	m.passSeconds.Observe(took.Seconds())
}

// A versionCollector exports the current version as a label.
type versionCollector struct{ server *Server }

var versionDesc = prometheus.NewDesc("model_info", "The current version of the model.", []string{"version"}, nil)

func (versionCollector) Describe(out chan<- *prometheus.Desc) { out <- versionDesc }

func (c versionCollector) Collect(out chan<- prometheus.Metric) {
	out <- prometheus.MustNewConstMetric(versionDesc, prometheus.GaugeValue, 1, c.server.Version())
}
