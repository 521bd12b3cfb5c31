package serve

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/elastic/serve/internal/protocol"
)

// infer handles an inference request.
func (s *Server) infer(w http.ResponseWriter, r *http.Request) {
	began := time.Now()
	_ = http.NewResponseController(w).SetReadDeadline(began.Add(transferTimeout)) // not every writer has deadlines

	err := s.answer(w, r)
	status := statusOf(err)
	s.metrics.observeRequest(status, time.Since(began))

	if status == http.StatusInternalServerError {
		s.config.Logger.Error("the model failed on a request", zap.Error(err))
	}
	if err != nil {
		writeError(w, r, err)
	}
}

// answer sends the response to an inference request, or returns an error and sends nothing.
func (s *Server) answer(w http.ResponseWriter, r *http.Request) error {
	v, err := s.requestedVersion(r)
	if err != nil {
		return err
	}

	// Refusing before the body is read keeps overload cheap.
	if err := s.queue.Check(); err != nil {
		return err
	}
	body := requestBody{limit: s.config.MaxBodyBytes, total: &s.bodyBytes}
	defer body.release()
	if err := body.read(r); err != nil {
		return err
	}

	request, err := v.decode(body.data, r.Header.Get(protocol.LengthHeader))
	if err != nil {
		return badRequest(err)
	}
	if err := s.checkOutputSize(v, request.Rows); err != nil {
		return err
	}
	outputs, err := s.predictCached(r.Context(), v, request)
	if err != nil {
		return err
	}

	response, jsonLength := v.signature.Encode(request, s.config.Name, v.id, outputs)
	contentType := "application/json"
	if jsonLength < len(response) {
		contentType = "application/octet-stream"
		w.Header().Set(protocol.LengthHeader, strconv.Itoa(jsonLength))
	}
	write(w, http.StatusOK, contentType, response)
	return nil
}

// checkOutputSize keeps a small request from allocating huge outputs.
func (s *Server) checkOutputSize(v *version, rows int) error {
	var rowBytes int64
	for _, width := range v.batch.OutputWidths {
		rowBytes += int64(width) * protocol.ElementBytes
	}

	if limit := s.config.MaxBodyBytes; int64(rows) > limit/rowBytes {
		return errorf(http.StatusRequestEntityTooLarge, "the outputs for %d rows exceed the limit of %d bytes: send at most %d rows", rows, limit, limit/rowBytes)
	}
	return nil
}

// predictCached is predict behind the cache, if there is one. The caller must not modify the result.
func (s *Server) predictCached(ctx context.Context, v *version, request *protocol.Request) ([][]float32, error) {
	if s.cache == nil {
		return s.predict(ctx, v, request)
	}

	key := newCacheKey(v.id, request.Inputs)
	if outputs, ok := s.cache.get(key); ok {
		s.metrics.cacheHits.Inc()
		return outputs, nil
	}

	outputs, err := s.predict(ctx, v, request)
	if err == nil {
		s.cache.put(key, outputs)
	}
	return outputs, err
}

// predict computes all outputs for a request.
func (s *Server) predict(ctx context.Context, v *version, request *protocol.Request) ([][]float32, error) {
	if err := v.prepare(request.Inputs); err != nil {
		return nil, err
	}

	outputs, err := s.queue.Do(ctx, &v.batch, request.Rows, request.Inputs)
	switch {
	case err == nil:
		if v.preprocesses {
			v.preprocessing.Restore(outputs[0])
		}
		return outputs, v.checkFinite(outputs)
	case ctx.Err() != nil:
		return nil, statusError{err, statusClientClosed}
	}
	return nil, err
}
