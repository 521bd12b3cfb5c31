//go:build !amd64 || noasm

package rowset

// setLines returns a bit for each line of a page, which is set if the line is not zero.
func setLines(page *[pageBytes]byte) (lines uint64) {
	for at := firstSet(page[:]); at < pageBytes; at += firstSet(page[at:]) {
		line := at / lineBytes
		lines |= 1 << line
		at = (line + 1) * lineBytes
	}
	return lines
}
