// Package sites measures training on data that stays with its peers: the accuracy on MNIST, and the cost of a secure sum.
// It has only benchmarks. Their peers are goroutines, connected over loopback.
//
//	go test ./bench/internal/sites -bench . -benchtime 1x -count 5 -mnist FOLDER
package sites
