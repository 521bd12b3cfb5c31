package journal

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
)

// Stored returns the data of the records of one class in dir, the oldest first. Unlike a Reader, it does not read the
// other classes. It leaves out what cannot be read.
func Stored(dir string, class Class) (records [][]byte) {
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), classNames[class]+"-") {
			continue
		}

		text, _ := os.ReadFile(filepath.Join(dir, entry.Name()))
		for line := range bytes.Lines(text) {
			_, data, _ := bytes.Cut(line, []byte(" "))
			if data, isWhole := bytes.CutSuffix(data, []byte("\n")); isWhole {
				records = append(records, data)
			}
		}
	}
	return records
}
