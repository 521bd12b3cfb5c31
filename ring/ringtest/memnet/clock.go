package memnet

import "time"

// IsVirtualTime reports whether the caller runs within [Run], whose clock starts in the year 2000. Real sockets would
// stop that clock, so a helper that starts peers in both kinds of test chooses their network by it.
func IsVirtualTime() bool { return time.Now().UTC().Year() == 2000 }
