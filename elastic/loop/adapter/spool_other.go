//go:build !linux

package adapter

import "os"

// Only Linux has files without a name, so a spool stays in memory here.

func unnamedFile() *os.File { return nil }

func freeBytes(*os.File) int64 { return 0 }
