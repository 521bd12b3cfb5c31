package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
)

// This file lets a program look at a run before it trains in it: at a running peer, or at the checkpoint from which the
// run will resume. No peer waits for it meanwhile.

// OfferPreview is for adapters. It sets the handler that answers the PreviewPeer of newcomers.
func OfferPreview(g *Group, h http.HandlerFunc) { g.preview.Store(&h) }

// servePreview answers GET /preview. The status is 204 until the program offers one.
func servePreview(g *Group, w http.ResponseWriter, r *http.Request) {
	h := g.preview.Load()
	if h == nil {
		w.WriteHeader(http.StatusNoContent)
		return
	}
	(*h)(w, r)
}

// PreviewPeer is for adapters. It sends a query to one peer after another, until read accepts an answer. It returns an
// error if no peer has one.
func PreviewPeer(ctx context.Context, g *Group, query string, read func(io.Reader) error) error {
	client, err := g.node().ControlClient()
	if err != nil {
		return err
	}

	for _, addr := range g.node().Others() {
		err = fetchPreview(ctx, client, "http://"+addr+"/preview?"+query, read)
		if err == nil {
			return nil
		}
	}
	return cmp.Or(err, errors.New("elastic: no other peer is known"))
}

// previewSilence is how long a peer may send nothing before the next one is asked.
const previewSilence = 10 * time.Second

func fetchPreview(ctx context.Context, client *http.Client, url string, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(previewSilence, cancel)
	defer silence.Stop()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("elastic: %s: %s", url, response.Status)
	}
	return read(watchedReader{response.Body, silence})
}

// A watchedReader restarts a timer with each read.
type watchedReader struct {
	io.Reader
	silence *time.Timer
}

func (r watchedReader) Read(b []byte) (int, error) {
	r.silence.Reset(previewSilence)
	return r.Reader.Read(b)
}

// PreviewCheckpoint is for adapters. On an initial peer it calls read with the saved State of the most
// advanced checkpoint of this model, whatever its samples, and reports whether there is one.
func PreviewCheckpoint(g *Group, read func(state io.Reader) error) bool {
	_, found := peekCheckpoint(g, g.replica.fits(), read)
	return found
}

func peekCheckpoint(g *Group, fits func(digest []byte) error, read func(state io.Reader) error) (h checkpoint.Header, found bool) {
	if !g.mayRestore() {
		return h, false
	}

	open := func(_ []byte, saved io.Reader) error {
		if _, _, err := readCheckpointHead(saved); err != nil {
			return err
		}
		return read(saved)
	}
	return g.disk.Peek(checkpoint.Program{Lineage: g.disk.lineage(&g.replica), Fits: fits, Resume: open})
}
