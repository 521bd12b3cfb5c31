package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestLinks follows every link of the README and of the pages here that leads to a
// file of this repository, and to a heading in it.
func TestLinks(t *testing.T) {
	link, code := regexp.MustCompile(`\]\(([^)]*)\)`), regexp.MustCompile("(?s)```.*?```")
	others := []string{"../.github/SECURITY.md", "../bench/README.md", "../bench/output.md", "../elastic/README.md", "../elastic/pytorch/README.md", "../gorgonia_bridge/README.md"}
	for _, page := range append(manual(t), others...) {
		for _, m := range link.FindAllStringSubmatch(code.ReplaceAllString(readPage(t, page), ""), -1) {
			name, heading, _ := strings.Cut(m[1], "#")
			if strings.Contains(name, "://") {
				continue
			}
			file := page
			if name != "" {
				file = filepath.Join(filepath.Dir(page), name)
			}
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s: %v", page, err)
			} else if heading != "" && !slices.Contains(headings(readPage(t, file)), heading) {
				t.Errorf("%s: %s has no heading #%s", page, file, heading)
			}
		}
	}
}

// TestIndex checks that the index lists every page, which is then two links from the README.
func TestIndex(t *testing.T) {
	index := readPage(t, "README.md")
	for _, page := range filesUnder(t, ".", ".md") {
		if page != "README.md" && !strings.Contains(index, "]("+page+")") {
			t.Errorf("docs/README.md does not list %s", page)
		}
	}
}

// TestLinksInSource follows every path of a page that a message, a comment or a test contains.
func TestLinksInSource(t *testing.T) {
	link := regexp.MustCompile(`\bdocs/([\w/-]+\.md)(?:#([\w-]+))?`)
	var files []string
	for _, folder := range []string{"allreduce", "bench", "cmd", "docs", "elastic", "gorgonia_bridge", "membership", "ring"} {
		files = append(files, filesUnder(t, "../"+folder, ".go", ".py")...)
	}

	for _, file := range files {
		for _, m := range link.FindAllStringSubmatch(readPage(t, file), -1) {
			page, heading := m[1], m[2]
			if _, err := os.Stat(page); err != nil {
				t.Errorf("%s names %s, which does not exist", file, m[0])
			} else if heading != "" && !slices.Contains(headings(readPage(t, page)), heading) {
				t.Errorf("%s: docs/%s has no heading #%s", file, page, heading)
			}
		}
	}
}

// headings returns the anchors that GitHub gives the headings of a page.
func headings(text string) []string {
	var all []string
	code := false
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "```") {
			code = !code
		}
		if title := strings.TrimLeft(line, "#"); !code && title != line {
			title = strings.ToLower(strings.TrimSpace(title))
			title = regexp.MustCompile(`[^\pL\pN _-]`).ReplaceAllString(title, "")
			all = append(all, strings.ReplaceAll(title, " ", "-"))
		}
	}
	return all
}
