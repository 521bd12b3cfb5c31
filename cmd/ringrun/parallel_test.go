package main

import (
	"flag"
	"runtime"
	"testing"
	"time"
)

var long = flag.Bool("long", false, "try all broken set-ups and networks, not only those that are quick to make")

func needLong(t *testing.T) {
	t.Helper()
	if !*long {
		t.Skip("without -long")
	}
}

// within reports what took longer than it may. Without -long only what hangs is
// wrong: other tests, and other machines on this host, take their time as well.
func within(t testing.TB, took, most time.Duration) {
	t.Helper()
	if !*long {
		most = patience
	}
	if took > most {
		t.Errorf("that took %v, want at most %v", took, most)
	}
}

// A test takes one of these turns while it runs, so that not all start their processes at once.
var turns = make(chan struct{}, max(8, runtime.GOMAXPROCS(0)))

func takeTurn(t *testing.T) {
	turns <- struct{}{}
	t.Cleanup(func() { <-turns })
}

// parallel lets a test run beside others, when it is its turn. With -long it has the machine to
// itself, because its time counts. A test whose subtests call parallel calls group instead.
func parallel(t *testing.T) {
	if !*long {
		t.Parallel()
		takeTurn(t)
	}
}

// group is parallel for a test that only starts subtests.
func group(t *testing.T) {
	if !*long {
		t.Parallel()
	}
}

// idle is parallel for a test that spends many seconds waiting for a timeout of ringrun. It needs no
// turn, and so begins at once.
func idle(t *testing.T) { t.Parallel() }
