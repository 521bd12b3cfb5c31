package ringtest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"syscall"
	"testing"
)

// FreePorts returns the first of n consecutive ports of 127.0.0.1 that are free now. They are below the
// ephemeral range, so the system gives none of them away before the test uses it.
func FreePorts(t testing.TB, n int) (first int) {
	t.Helper()
	for range 100 {
		first = 10_000 + rand.IntN(20_000)
		if free(first, n) {
			return first
		}
	}
	t.Fatalf("no %d free ports in a row", n)
	return 0
}

func free(first, n int) bool {
	// A child that another test forks meanwhile would hold these ports until its exec. Other systems take this lock
	// themselves for each socket.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}

	for port := first; port < first+n; port++ {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			return false
		}
		defer l.Close()
	}
	return true
}
