//go:build !(amd64 || arm64) || noasm

package solver

// Without assembly, both types use the Go loops; see kernel.go and native.go.
var (
	kernels32 = plain[float32]()
	native32  = plainNative[float32]()
	kernels64 = plain[float64]()
	native64  = plainNative[float64]()
)
