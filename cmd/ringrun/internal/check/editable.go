package check

import (
	"os"
	"path/filepath"
	"strings"
)

// Only a script's Python knows its editable installs. It compares each with the protected folders, and ends before it
// runs any code of one that lies elsewhere; see check_editable.py. The check then begins again, with that folder too.

// An unprotectedError is the path of such a folder.
type unprotectedError string

func (e unprotectedError) Error() string {
	return "the program imports from " + string(e) + ", which the scratch copy does not protect"
}

// writeProtected tells the workers the prefix of the scratch copy, and the folders that it has.
func (r *runner) writeProtected() error {
	if !r.protectsInstalls {
		return nil
	}
	fields := append([]string{r.space.Prefix(), r.space.Folder(), r.space.Dir()}, r.installs...)
	return os.WriteFile(filepath.Join(r.dir, "protected"), []byte(strings.Join(fields, "\x00")), 0o600)
}

// readUnprotected returns an unprotectedError if a worker has named a folder, and otherwise nil.
func (r *runner) readUnprotected() error {
	path, _ := os.ReadFile(filepath.Join(r.dir, "unprotected")) // it is usually missing
	if len(path) == 0 {
		return nil
	}
	return unprotectedError(path)
}
