//go:build !amd64 || noasm

package blas

// best is the kernel for this machine: without assembly, the one in Go.
var best = generic
