//go:build !linux

package datafiles

// An openWatch finds the files that are opened in some folders. Only Linux has one.
type openWatch struct{}

func watchOpens([]string) *openWatch { return nil }

func (*openWatch) take() (opened map[string]bool, isKnown bool) { return nil, false }

func (*openWatch) close() {}
