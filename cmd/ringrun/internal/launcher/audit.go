package launcher

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
	"github.com/urfave/cli/v3"
)

// An auditFile is the file of -audit, a log of which samples each step consumed. The job appends the records
// that workers report (elastic.Record), and ringrun audit checks them later. The zero value discards them.
type auditFile struct {
	name string // a random ID that makes workers report; see elastic.Config.Audit
	file *os.File
	bad  bool // a write has failed, and the error was returned
}

func openAudit(path string) (auditFile, error) {
	if path == "" {
		return auditFile{}, nil
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return auditFile{}, fmt.Errorf("-audit: %w", err)
	}
	return auditFile{name: runs.RandomHex(4), file: f}, nil
}

// write appends a record. After the first error it does nothing.
func (a *auditFile) write(record []byte) error {
	if a.file == nil || a.bad {
		return nil
	}
	_, err := a.file.Write(append(record[:len(record):len(record)], '\n'))
	a.bad = err != nil
	return err
}

// AuditCommand returns ringrun audit, which checks in audit files that every sample was used exactly once.
func AuditCommand() *cli.Command {
	return &cli.Command{
		Name: "audit", Usage: "check that a run has used every sample exactly once", ArgsUsage: "FILE…",
		Description: "The files are those that the launchers of one run have written with -audit. " +
			"The command fails if a sample is missing or was used twice, and names each fault.",
		Action: func(_ context.Context, c *cli.Command) error {
			if c.NArg() == 0 {
				return console.Usagef("no FILE: which audit?")
			}
			paths, err := cmdline.Paths(c)
			if err != nil {
				return err
			}
			return checkAudit(os.Stdout, paths)
		},
	}
}

// dealtShares reads from an audit file how each step's samples were divided among the peers, for -replay.
func dealtShares(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", errors.Unwrap(err) // the caller names the path
	}
	defer f.Close()
	return elastic.DealtShares(f)
}

func checkAudit(w io.Writer, paths []string) error {
	var files []io.Reader
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		files = append(files, f)
	}
	a, err := elastic.CheckAudit(files...)
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "run %s: steps %d to %d in %s, %s through the data complete\n",
		a.Run, a.First, a.Last, console.Count(a.Views, "view"), console.Count(a.Walks, "walk"))
	if a.Again > 0 {
		fmt.Fprintf(w, "%s made again, which only lost peers had committed\n", console.Count(a.Again, "step"))
	}
	for _, p := range a.Problems {
		fmt.Fprintf(w, "WRONG: %s\n", p)
	}
	if n := len(a.Problems) + a.Unrecorded; n > 0 {
		fmt.Fprintf(w, "%s in all\n", console.Count(n, "fault"))
		return console.ExitStatus(1)
	}
	fmt.Fprintf(w, "ok: every sample of these walks was used exactly once, and the states were equal all %s they were compared\n", console.Count(a.Compared, "time"))
	return nil
}
