//go:build !(darwin || linux)

package backup

import "math"

func freeBytes(string) uint64 { return math.MaxUint64 }
