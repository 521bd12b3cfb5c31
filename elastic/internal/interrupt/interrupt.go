// Package interrupt tells whether the program has a handler of its own for SIGINT.
//
// Package os/signal does not reveal that, and the kernel sees only the runtime's handler. But if SIGINT was ignored
// before the first call of signal.Notify, the runtime ignores it again when the last channel is stopped. So workers of
// ringrun begin with SIGINT ignored. The agent arranges that for a Go executable, and this package does it for a
// program that a script starts. Until there is a handler, the agent passes Ctrl-C on as SIGTERM.
package interrupt

import (
	"os"
	"os/signal"
	"slices"
	"sync"
)

// launched is set in a worker of ringrun, on a system where Handled works.
var launched = canProbe && os.Getenv("RINGRUN_REPORT") != ""

func init() {
	if launched && !signal.Ignored(os.Interrupt) {
		signal.Ignore(os.Interrupt)
	}
}

// ours holds the channels of Notify, which do not count as handlers of the program.
var ours struct {
	sync.Mutex
	channels []chan<- os.Signal
}

// Launched reports whether this process is a worker of ringrun for which Handled knows the answer.
func Launched() bool { return launched }

// Notify is signal.Notify for SIGINT. The channel must not be used for other signals.
func Notify(c chan<- os.Signal) {
	ours.Lock()
	defer ours.Unlock()
	if !slices.Contains(ours.channels, c) {
		ours.channels = append(ours.channels, c)
	}
	signal.Notify(c, os.Interrupt)
}

// Handled reports whether the program receives SIGINT on a channel of its own. It is false unless Launched is true.
func Handled() bool {
	if !launched {
		return false
	}
	ours.Lock()
	defer ours.Unlock()

	for _, c := range ours.channels {
		signal.Stop(c)
	}
	handled := isCaught()
	for _, c := range ours.channels {
		signal.Notify(c, os.Interrupt)
	}
	return handled
}
