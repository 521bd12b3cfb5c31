//go:build !linux

package rowset

// UseHugePages does nothing on this system.
func UseHugePages(table []byte) {}
