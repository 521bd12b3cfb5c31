package serve

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"go.uber.org/zap"
)

const (
	// transferTimeout is the time that a client has for sending a request, and again for receiving the response.
	transferTimeout = 10 * time.Second

	// shutdownTimeout limits the wait for requests in progress. It is within Kubernetes' default grace period.
	shutdownTimeout = 25 * time.Second

	// idleTimeout is longer than that of common proxies, so they do not reuse a connection that is being closed.
	idleTimeout = 2 * time.Minute
)

// Listen opens a TCP listener. Unlike with [net.Listen], an address without a host, such as "8000" or ":8000",
// means 127.0.0.1. To accept requests from other hosts, use an address such as "0.0.0.0:8000".
func Listen(address string) (net.Listener, error) {
	if strings.Trim(address, "0123456789") == "" {
		address = ":" + address
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil || port == "" {
		return nil, fmt.Errorf("serve: the address is %q, expected PORT or HOST:PORT", address)
	}
	return net.Listen("tcp", net.JoinHostPort(cmp.Or(host, "127.0.0.1"), port))
}

// Serve answers requests on the listener until ctx is done. Then it drains: it makes the readiness routes fail,
// continues for [Config.DrainDelay], closes the listener, and waits up to 25 seconds for the requests in progress.
// It returns nil if they have all ended.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	server := &http.Server{
		Handler:        s,
		ReadTimeout:    transferTimeout,
		IdleTimeout:    idleTimeout,
		MaxHeaderBytes: 64 << 10,
		ErrorLog:       zap.NewStdLog(s.config.Logger),
	}
	defer server.Close()

	stopped := make(chan error, 1)
	go func() { stopped <- server.Serve(listener) }()
	select {
	case err := <-stopped:
		return fmt.Errorf("serve: %w", err)
	case <-ctx.Done():
	}

	s.Drain()
	s.config.Logger.Info("draining before shutdown")
	time.Sleep(s.config.DrainDelay)

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	err := server.Shutdown(ctx)
	<-stopped
	if err != nil {
		return fmt.Errorf("serve: wait for the requests in progress: %w", err)
	}
	return nil
}
