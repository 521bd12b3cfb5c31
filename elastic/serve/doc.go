// Package serve answers prediction requests for a model that is written in Go.
//
// A [Server] is an [net/http.Handler] for the Open Inference Protocol (KServe v2) over HTTP, with JSON and binary tensors,
// so clients such as tritonclient work with it. It does not join a training run. It needs only the model file, and a
// function that turns the file's contents into a [Model]:
//
//	server, err := serve.New(serve.Config{Name: "digits", Path: "m.safetensors", Load: load})
//	if err != nil {
//		return err
//	}
//	defer server.Close()
//
//	listener, err := serve.Listen("8000")
//	if err != nil {
//		return err
//	}
//	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
//	defer stop()
//	return server.Serve(ctx, listener)
//
// The server has neither authentication nor TLS. Put it behind a proxy before other hosts can reach it.
//
// # Preprocessing
//
// If [Config.Preprocess] is [InServer], clients send raw samples, and the server scales and encodes them as the model
// file describes. Rows of a table may then also have the datatype BYTES, with a text for each column.
//
// # Batches and overload
//
// Requests that arrive during a forward pass are computed together in the next one; a lone request is computed at once.
// The size of a batch adapts to [Config.Target]. A request that would wait too long gets the status 503.
// Adaptive batches, this refusal and the cache follow the serving system Clipper (Crankshaw et al., 2017).
//
// A pass is sized to about a fifth of the target. With a slow model it may take up to twice as long as one row.
// A request is refused before its body is decoded if the expected wait exceeds about half of the target, or a quarter
// once the next batch is full. A queued request is refused if a pass stalls. An idle server accepts any request, so a
// model that is too slow for the target answers late rather than never.
//
// # Versions
//
// When the file changes, the server loads it beside the current model, tests it, and uses it for all later requests.
// If that fails, the current model stays. Each response names its model's version: the first 16 hexadecimal digits
// of the SHA-256 hash of the bytes that [Config.Load] received.
//
// # Routes
//
//	GET  /v2                                       server metadata
//	GET  /v2/health/live                           liveness
//	GET  /v2/health/ready                          readiness
//	GET  /v2/models/NAME[/versions/VERSION]        model metadata
//	GET  /v2/models/NAME[/versions/VERSION]/ready  model readiness
//	POST /v2/models/NAME[/versions/VERSION]/infer  inference
//	GET  /metrics                                  Prometheus metrics
//
// JSON data may be flat or nested. Triton's binary tensors work in both directions, and are cheaper to decode. A request
// may be compressed with gzip or deflate. gRPC and Triton's other extensions are not supported.
//
// # Errors
//
// An error has the body {"error": "…"}, and does not fail the other requests of a batch.
//
//   - 400: malformed JSON; a wrong tensor name, shape or datatype; an element that is null, NaN or infinite; a sample
//     that does not fit the preprocessing; an error from [Model.Prepare].
//   - 404: an unknown route or model, or a version that is not the current one.
//   - 408: the body did not arrive within 10 seconds.
//   - 413: the body, also after decompression, or the outputs exceed [Config.MaxBodyBytes].
//   - 415: an unknown compression.
//   - 500: the forward function failed, panicked, or computed NaN or infinity for this request.
//   - 503: the queue is too long for the target, or the bodies in progress add up to 8 times the size limit.
//
// # Metrics
//
// Each has the label "model".
//
//	ringrun_serve_queue_length         requests that are waiting for a forward pass
//	ringrun_serve_requests_total       inference requests by HTTP status (label code; 499 if the client left)
//	ringrun_serve_request_seconds      histogram of the latency of successful requests
//	ringrun_serve_pass_seconds         histogram of the duration of forward passes
//	ringrun_serve_batch_rows           histogram of the rows in a pass
//	ringrun_serve_batch_limit_rows     current maximum of rows in a pass
//	ringrun_serve_model_info           1, with the label version
//	ringrun_serve_loads_total          versions that were loaded
//	ringrun_serve_load_failures_total  files that were refused
//	ringrun_serve_cache_hits_total     requests that were answered from the cache
//	ringrun_serve_cache_bytes          memory of the cache
package serve
