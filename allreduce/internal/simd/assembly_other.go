//go:build !(amd64 || arm64) || noasm

package simd

// assembly returns nil: this build has only the kernels in Go.
func assembly() []Set { return nil }
