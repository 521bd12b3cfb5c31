package serve

import (
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
)

// maxBodies limits the memory of all requests in progress to that of so many bodies of the largest size.
const maxBodies = 8

// A requestBody holds the decompressed body of a request. It takes memory only as bytes arrive, so a client that
// announces a large body and then stalls takes nothing from other clients.
type requestBody struct {
	data  []byte
	limit int64

	// total counts the bytes in all bodies of the server.
	total *atomic.Int64
}

type copyBuffer [16 << 10]byte

var copyBuffers = sync.Pool{New: func() any { return new(copyBuffer) }}

// read reads the body of r. The caller must call release, also after an error.
func (b *requestBody) read(r *http.Request) error {
	err := b.fill(r)
	switch {
	case err == nil, errors.As(err, new(statusError)):
		return err
	case errors.As(err, new(*http.MaxBytesError)):
		return errorf(http.StatusRequestEntityTooLarge, "the request body exceeds the limit of %d bytes", b.limit)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errorf(http.StatusRequestTimeout, "the request body did not arrive within %v", transferTimeout)
	}
	return errorf(http.StatusBadRequest, "read the request body: %w", err)
}

func (b *requestBody) fill(r *http.Request) error {
	if r.ContentLength > b.limit {
		return &http.MaxBytesError{Limit: b.limit}
	}
	decompressed, err := decompress(http.MaxBytesReader(nil, r.Body, b.limit), r.Header.Get("Content-Encoding"))
	if err != nil {
		return err
	}

	buffer := copyBuffers.Get().(*copyBuffer)
	defer copyBuffers.Put(buffer)
	_, err = io.CopyBuffer(b, http.MaxBytesReader(nil, decompressed, b.limit), buffer[:])
	return err
}

// Write appends to the body, and fails if all bodies together have become too large.
func (b *requestBody) Write(p []byte) (int, error) {
	b.data = append(b.data, p...)
	total := b.total.Add(int64(len(p)))
	if total/maxBodies > b.limit {
		return len(p), errorf(http.StatusServiceUnavailable, "the server is overloaded: too many large requests are in progress")
	}
	return len(p), nil
}

func (b *requestBody) release() { b.total.Add(-int64(len(b.data))) }

func decompress(r io.ReadCloser, encoding string) (io.ReadCloser, error) {
	switch strings.ToLower(encoding) {
	case "", "identity":
		return r, nil
	case "gzip":
		return gzip.NewReader(r)
	case "deflate":
		return zlib.NewReader(r)
	}
	return nil, errorf(http.StatusUnsupportedMediaType, "the Content-Encoding is %.40q, expected gzip, deflate or none", encoding)
}
