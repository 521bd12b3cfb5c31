package scratch

import (
	"os"
	"strings"
)

// separators can stand around a path in an argument or a variable, as in --out=/a or PYTHONPATH=/a:/b.
const separators = "=:,;@<>[]\"' \n"

// rewrite makes the absolute paths in text that lead into a place lead into the copy. The barrier would deny writes to them.
func (c *realCopy) rewrite(text string) string {
	var result strings.Builder
	for i := 0; i < len(text); {
		if startsPath(text, i) {
			if resolved, length := c.findEntrance(text[i:]); length > 0 {
				result.WriteString(c.mirror + resolved)
				i += length
				continue
			}
		}
		result.WriteByte(text[i])
		i++
	}
	return result.String()
}

// startsPath reports whether an absolute path starts at text[i]. In a URL such as file:///a it starts at the last slash.
func startsPath(text string, i int) bool {
	if text[i] != '/' || strings.HasPrefix(text[i:], "//") {
		return false
	}
	before := strings.TrimRight(text[:i], "/")
	return before == "" || strings.IndexByte(separators, before[len(before)-1]) >= 0
}

// findEntrance resolves the shortest prefix of text that is a path into a place, possibly through symbolic links.
// The length is 0 if there is none. The rest of the path need not exist.
func (c *realCopy) findEntrance(text string) (resolved string, length int) {
	text += "/"
	for end := 1; end < len(text); end++ {
		if strings.IndexByte("/"+separators, text[end]) < 0 {
			continue
		}

		path, ok := resolve(text[:end])
		if ok && c.places.contain(path) {
			return path, end
		}
		if _, err := os.Lstat(path); err != nil && text[end] == '/' {
			break
		}
	}
	return "", 0
}
