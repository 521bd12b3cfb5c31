// Package serving measures elastic/serve with a 784-2048-2048-10 perceptron: the gain from batches, the cost for a lone
// client, and the behaviour under overload. It has only benchmarks. Each server is a process of its own on loopback,
// and shares the CPUs with the clients. All benchmarks together take about two minutes:
//
//	go test ./bench/internal/serving -bench . -benchtime 1x
package serving
