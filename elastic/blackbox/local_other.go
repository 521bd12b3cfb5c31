//go:build !linux

package blackbox

import "os"

// isLocal takes every file for a local one: network file systems are recognised only on Linux.
func isLocal(*os.File) bool { return true }
