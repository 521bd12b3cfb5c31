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
package serve
