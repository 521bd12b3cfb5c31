//go:build !unix

package blackbox

import (
	"errors"
	"os"
)

// mapFile fails on systems without mmap, so Create does too, and callers use a box in memory.
func mapFile(*os.File) ([]byte, error) { return nil, errors.ErrUnsupported }

func unmap([]byte) error { return nil }
