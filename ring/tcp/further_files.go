package tcp

import "sync"

// Further connections only add speed, so they stop short of the limit on open files. They leave half of it free, for the
// program, for the links of the next view, and for connections that other peers open.

// filesPerConnection counts a socket and its two pollGates.
const filesPerConnection = 3

// furtherFiles is shared by all transports, because the limit is that of the process.
var furtherFiles fileBudget

// A fileBudget decides whether a further connection may be opened.
type fileBudget struct {
	mu      sync.Mutex
	opening int // the connections that have a reservation, and may not have their descriptors yet
}

// reserve reports whether there is room for a connection. If so, the caller must call opened after its attempt.
func (b *fileBudget) reserve() bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	open, limit, isKnown := countFiles()
	if isKnown && open+filesPerConnection*(b.opening+1) > limit/2 {
		return false
	}
	b.opening++
	return true
}

func (b *fileBudget) opened() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.opening--
}
