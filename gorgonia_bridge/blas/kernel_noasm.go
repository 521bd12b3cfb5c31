//go:build !amd64 || noasm

package blas

// best is the set of inner loops (see kernel.go) that matrix products use: without assembly, those in Go.
var best = generic
