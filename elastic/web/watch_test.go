package web

import (
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A countingTransport counts requests, and answers none.
type countingTransport struct{ requests atomic.Int64 }

func (c *countingTransport) RoundTrip(*http.Request) (*http.Response, error) {
	c.requests.Add(1)
	return nil, errors.New("no peer")
}

// TestNoPollingWithoutPages checks that peers are polled exactly while at least one page is open.
func TestNoPollingWithoutPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		peers := new(countingTransport)
		s := New(Config{Client: &http.Client{Transport: peers}, Seeds: func() []string { return []string{"127.0.0.1:1"} }})
		defer s.Close()

		check := func(when string, wantPolls bool) {
			t.Helper()
			synctest.Wait()
			peers.requests.Store(0)
			time.Sleep(10 * pollEvery)
			if polls := peers.requests.Load(); (polls > 0) != wantPolls {
				t.Errorf("%s: %d polls in %v; want any: %v", when, polls, 10*pollEvery, wantPolls)
			}
		}

		check("before the first page", false)
		s.watch.open()
		s.watch.open()
		s.watch.close()
		check("with one of two pages left", true)
		s.watch.close()
		check("after the last page", false)
		s.watch.open()
		check("with a new page", true)
		s.watch.close()
	})
}
