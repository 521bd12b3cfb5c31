package netpoll

import (
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"
)

// Without a poll, the reader would wait for the runtime's monitor, which takes thousands of these turns.
func TestYieldRunsAReaderWhoseDataHasCome(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	Start()
	defer Stop()

	in, out, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer out.Close()

	var received atomic.Int32
	go func() {
		for {
			if _, err := in.Read([]byte{0}); err != nil {
				return
			}
			received.Add(1)
		}
	}()

	// The median leaves out messages during which the system has paused a thread.
	var turns [21]int
	for i := range turns {
		if _, err := out.Write([]byte{0}); err != nil {
			t.Fatal(err)
		}
		for ; int(received.Load()) <= i; turns[i]++ {
			due = time.Time{}
			Yield()
		}
	}
	slices.Sort(turns[:])
	if turns[len(turns)/2] > 5 {
		t.Errorf("the messages have arrived after %v calls of Yield, want about one each", turns)
	}
}
