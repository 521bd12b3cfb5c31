// Package docs holds the documentation, and the tests of what it claims.
//
// This package serves ringrun itself. Training programs do not need to import it.
package docs

//go:generate env REFERENCE=write go test -count=1 -p 1 -run TestReference ../cmd/ringrun ../cmd/ringbench ../cmd/mnist ../cmd/charlm
