package peertest

import (
	"time"

	"gorgonia.org/tensor"
)

// tensor.ReturnTensor checks that its pool has room, and then sends to it. If another peer of this process takes that room in
// between, it blocks until someone creates a tensor, while all other peers wait for this one. So someone must, in real time.
func init() {
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			tensor.New(tensor.FromScalar(0.0))
		}
	}()
}
