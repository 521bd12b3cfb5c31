package agent

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
)

// An agent of 61ee11f listed every file that changed while its workers ran, and kept no record of who wrote it. Before a
// launcher fetches from such a list, it asks the host which of the files are still recognisable as the run's.

// Guessed is such a list.
type Guessed struct {
	Files []Written `json:"files"`
	// Program is the path of the executable on that host, or of the archive with a script's project.
	Program string `json:"program"`
	// Dir is the working directory of the first launcher.
	Dir string `json:"dir"`
}

// Attribute returns the files with their Writer set. Call it before Open.
func (c *Conn) Attribute(ctx context.Context, g Guessed) ([]Written, error) {
	c.Send(Request{Attribute: &g})
	e, err := c.awaitAnswer(ctx, EvWritten)
	return e.Files, err
}

func (g Guessed) attribute() []Written {
	var results elastic.Results
	results.Evidence.Program = []string{g.Program}
	if g.Program == "" { // a script ran in place, and its name was not kept
		results.Evidence.Program, _ = filepath.Glob(filepath.Join(quoteGlob(g.Dir), "*.py"))
	}
	isSpelled := results.Evidence.Spelled()

	for i, file := range g.Files {
		isInCopy := !file.IsBackup && strings.Contains(file.Path, "/ringrun/scripts/")
		g.Files[i].Writer = ByUnknown
		if isInCopy || isModelOfRingrun(file.Path) || isSpelled(file.Name) {
			g.Files[i].Writer = ByRun
		}
	}
	return g.Files
}

// isModelOfRingrun reports whether a file has the metadata that WriteSafetensors adds in a run.
func isModelOfRingrun(path string) bool {
	if filepath.Ext(path) != ".safetensors" {
		return false
	}
	model, err := safetensors.Open(path)
	if err != nil {
		return false
	}
	defer model.Close()

	return model.Metadata()["version"] != "" && model.Metadata()["steps"] != ""
}
