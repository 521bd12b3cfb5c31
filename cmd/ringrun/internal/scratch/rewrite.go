package scratch

import (
	"path/filepath"
	"strings"
)

// separators can stand around a path in an argument or a variable, as in --out=/a or PYTHONPATH=/a:/b.
const separators = "=:,;@<>[]\"' \n"

// rewrite makes the absolute paths in text that lead into the folder lead into the copy.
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

// linkTarget returns the target that a link in the mirror has in place of an absolute path.
func (c *realCopy) linkTarget(path string) string {
	// A link to an ancestor leads into the folder too.
	if resolved, err := filepath.EvalSymlinks(path); err == nil && contains(resolved, c.folder) {
		return c.mirror + resolved
	}
	return c.rewrite(path)
}

// startsPath reports whether an absolute path starts at text[i]. In a URL such as file:///a it starts at the last slash.
func startsPath(text string, i int) bool {
	if text[i] != '/' || strings.HasPrefix(text[i:], "//") {
		return false
	}
	before := strings.TrimRight(text[:i], "/")
	return before == "" || strings.IndexByte(separators, before[len(before)-1]) >= 0
}

// findEntrance resolves the shortest prefix of text that is a path into the folder, possibly through symbolic links.
// The length is 0 if there is none. The rest of the path need not exist.
func (c *realCopy) findEntrance(text string) (resolved string, length int) {
	text += "/"
	for end := 1; end < len(text); end++ {
		if strings.IndexByte("/"+separators, text[end]) < 0 {
			continue
		}

		path, err := filepath.EvalSymlinks(text[:end])
		if err == nil && contains(c.folder, path) {
			return path, end
		}
		if err != nil && text[end] == '/' {
			break
		}
	}
	return "", 0
}
