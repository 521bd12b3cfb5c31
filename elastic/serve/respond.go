package serve

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/ringrun/ringrun/elastic/serve/internal/batch"
)

// statusClientClosed is nginx's status for a client that left before the response.
const statusClientClosed = 499

// A statusError is an error with the HTTP status that reports it.
type statusError struct {
	error
	status int
}

func errorf(status int, format string, args ...any) error {
	return statusError{fmt.Errorf(format, args...), status}
}

func badRequest(err error) error { return statusError{err, http.StatusBadRequest} }

func statusOf(err error) int {
	var known statusError
	switch {
	case err == nil:
		return http.StatusOK
	case errors.As(err, &known):
		return known.status
	case errors.Is(err, batch.ErrOverloaded), errors.Is(err, batch.ErrClosed):
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

// writeError sends the protocol's error object at once, and then discards the rest of the request. Many clients read
// only after they have sent everything, and would otherwise see a reset connection instead of the error.
func writeError(w http.ResponseWriter, r *http.Request, err error) {
	status := statusOf(err)
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}

	control := http.NewResponseController(w)
	canReadLater := control.EnableFullDuplex() == nil
	writeJSON(w, status, object{"error": err.Error()})
	if !canReadLater || r.ProtoMajor > 1 || control.Flush() != nil {
		return
	}

	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		panic(http.ErrAbortHandler) // closes the connection, on which the start of the next request is unknown
	}
}

func writeJSON(w http.ResponseWriter, status int, body object) {
	text, _ := json.Marshal(body) // strings, integers and booleans cannot fail
	write(w, status, "application/json", append(text, '\n'))
}

func write(w http.ResponseWriter, status int, contentType string, body []byte) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(transferTimeout)) // not every writer has deadlines

	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // fails only if the client is gone
}
