//go:build !amd64 || noasm

package solver

// Without assembly, float32 uses the same Go loops as float64; see kernel.go and native.go.
var (
	kernels32 = plain[float32]()
	native32  = plainNative[float32]()
)
