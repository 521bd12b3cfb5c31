// Package lobby has the one type that tcp.RefusedError and shm.RefusedError are aliases of. The
// type was released under this path, which is part of its identity: to move it would count as an
// incompatible change of both packages.
package lobby

import "fmt"

// A RefusedError reports why the peer at the other end refused a link.
type RefusedError struct {
	Transport string
	Addr      string
	Reason    string
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("%s: refused by %s: %s", e.Transport, e.Addr, e.Reason)
}
