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
// If the model file has a preprocessing, clients send raw samples, and the server scales and encodes them as the file
// describes. If your forward function or your clients do that, set [Config.Preprocess] to [Elsewhere].
//
// A model that needs scaling is refused until you choose [InServer] or Elsewhere, if
//
//   - it has [Model.Prepare], or [Config.Load] calls weights.PreprocessingOf, since either may scale the inputs;
//   - its file was written by weights.Write without the option weights.Preprocessed, or by ringrun 0.7.0 or earlier.
//
// A file that is marked as lacking its scaling needs [Model.Preprocessing], or Elsewhere.
//
// The model's metadata has the field preprocessing_applied. With InServer or Elsewhere it also has the field
// preprocessing, so every client can read the columns, class names and statistics.
//
// For a model that was trained with package data, a raw image has the size of the training images, its channels first,
// and pixels from 0 to 255. A raw row of a table is either FP32, with one-hot categories, or BYTES, with one element for
// each column:
//
//	{"inputs": [{"name": "features", "datatype": "BYTES", "shape": [2, 2], "data": [["72.5", "oil"], ["110", ""]]}]}
//
// Numbers have a decimal point and no unit. Missing values need BYTES, and so do numbers for which FP32 is too coarse,
// such as the timestamps of one hour. An unknown category is refused, as is a missing value if the model has no fill value.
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
// Choose a target of at least five passes. The target covers the queue and the forward pass. If HTTP alone saturates
// the CPUs, requests wait before the server sees them, so limit the connections in the proxy.
//
// # Versions
//
// When the file changes, the server loads it beside the current model, tests it, and uses it for all later requests.
// Requests in progress finish with the old model. Plan memory for both models and the file.
//
// The current model stays if the file is missing, cannot be decoded, computes NaN or infinity for [Model.Sample], or
// has other inputs or outputs. If the server preprocesses, the scaling may change, but not the columns, categories,
// classes or pixel range. The server logs the cause, and counts it.
//
// Replace the file by renaming, or by swapping a symbolic link. A safetensors file has no checksum, so if a writer stops
// halfway through overwriting it without truncating it, the mixture looks like a model. The same holds for a model in
// several files: write them to a new directory, and swap a link. A change that keeps a large file's inode, size and
// modification time is noticed later than other changes.
//
// Each response has a model_version: the first 16 hexadecimal digits of the SHA-256 hash of the bytes that
// [Config.Load] received, as sha256sum prints it. Servers with the same file therefore report the same version.
// The version of a directory or index is the hash of its merged tensors.
//
// # Several servers
//
// docs/examples/nginx.conf puts a proxy before two servers and a canary. A proxy may repeat the requests of a server
// that has died, but should pass a 503 on to the client, because repeating it would add to the overload.
//
// For Kubernetes and other load balancers, use the routes for liveness and readiness; [Server.Serve] describes how a
// server stops. Scale on the queue's length and on the rate of 503s, since the latency target bounds the queue.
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
