// Package pytorch holds the sources of the Python package ringrun, with which PyTorch scripts train as peers.
//
// This package serves ringrun itself: the launcher brings these files to its workers.
package pytorch

import "embed"

// Sources has the folder ringrun, and in startup the files that lead a script to it.
//
//go:embed ringrun/*.py ringrun/*/*.py ringrun/*/*/*.py startup/*.py
var Sources embed.FS
