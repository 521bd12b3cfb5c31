package serve

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/ringrun/ringrun/elastic/serve/internal/batch"
	"github.com/ringrun/ringrun/elastic/serve/internal/modelfile"
)

// A Server serves one model, and follows the changes of its file. Its methods are safe for concurrent use.
type Server struct {
	config  Config
	routes  *http.ServeMux
	queue   *batch.Queue
	cache   *cache // nil without Config.CacheBytes
	metrics *metrics

	current  atomic.Pointer[version]
	draining atomic.Bool

	// bodyBytes is the total size of the bodies of all requests in progress.
	bodyBytes atomic.Int64

	stopWatching context.CancelFunc
	watching     sync.WaitGroup
}

// New loads and tests the model, and returns a server that is ready for requests. The caller must close it.
func New(c Config) (*Server, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	c = c.withDefaults()

	s := &Server{config: c}
	s.metrics = newMetrics(s)
	s.routes = s.newRoutes()
	if c.CacheBytes > 0 {
		s.cache = newCache(c.CacheBytes)
	}

	file := &modelfile.Watcher{Path: c.Path}
	if err := s.reload(context.Background(), file, 0); err != nil {
		return nil, fmt.Errorf("serve: %w", err)
	}
	s.queue = batch.New(batch.Config{
		Target:   c.Target,
		MaxRows:  c.MaxBatch,
		FirstRow: s.current.Load().sampleTime,
		Observe:  s.metrics.observePass,
	})

	ctx, cancel := context.WithCancel(context.Background())
	s.stopWatching = cancel
	s.watching.Go(func() { s.watch(ctx, file) })
	return s, nil
}

// ServeHTTP answers the routes that the package comment lists.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s.draining.Load() {
		w.Header().Set("Connection", "close") // so that the client's next request can reach another replica
	}
	s.routes.ServeHTTP(w, r)
}

// Version returns the version of the model that answers new requests.
func (s *Server) Version() string { return s.current.Load().id }

// Drain makes the readiness routes fail, while inference continues. [Server.Serve] calls it. A program with its own
// [http.Server] calls it some time before Shutdown.
func (s *Server) Drain() { s.draining.Store(true) }

// Close stops watching the file, and waits until the queued requests have been computed.
// Later inference requests get the status 503.
func (s *Server) Close() {
	s.Drain()
	s.stopWatching()
	s.watching.Wait()
	s.queue.Close()
}
