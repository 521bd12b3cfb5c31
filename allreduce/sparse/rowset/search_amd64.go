//go:build !noasm

package rowset

// setLines returns a bit for each line of a page, which is set if the line is not zero.
//
//go:noescape
func setLines(page *[pageBytes]byte) (lines uint64)
