package web

import "net"

// NeedsToken reports whether a page that is served at an address asks for a token. when is "always", "never",
// or else means: if other hosts or other users of this machine can reach the address. The answer for an address
// stays the same while the process lives. warning is not empty if other hosts can see the page without a token.
func NeedsToken(when string, at net.Addr) (needs bool, warning string) {
	return needsToken(when, at, sharedMachine)
}

func needsToken(when string, at net.Addr, shared func() bool) (needs bool, warning string) {
	tcp, ok := at.(*net.TCPAddr)
	loopback := ok && tcp.IP.IsLoopback()
	switch {
	case when == "never" && !loopback:
		return false, "the page asks for no token: whoever reaches " + at.String() + " sees the run"
	case when == "never":
		return false, ""
	}
	return when == "always" || !loopback || shared(), ""
}
