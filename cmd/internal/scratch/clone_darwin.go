package scratch

import "golang.org/x/sys/unix"

// cloneFile makes a copy that shares its blocks with the original until either is written, as on APFS.
func cloneFile(from, to string) error {
	return unix.Clonefile(from, to, 0)
}
