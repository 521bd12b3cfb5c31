package model

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/saved"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/membership/input"
)

// A checkpoint is listed and compared as the model file that -export would write.

// A source is an open model file or checkpoint.
type source struct {
	io.Closer
	file  *safetensors.File
	bytes int64
	saved saved.Model // empty for a model file
}

// open opens a model file or a checkpoint. A directory that has both stands for its model file.
func open(path string, o saved.Options) (*source, error) {
	f, err := safetensors.Open(path)
	switch {
	case err == nil:
		return &source{Closer: f, file: f, bytes: f.Size()}, nil
	case isCheckpoint(path):
		return openCheckpoint(path, o)
	}
	return nil, err
}

func isCheckpoint(path string) bool {
	path, err := input.Path(path)
	return err == nil && elastic.IsCheckpoint(path)
}

func openCheckpoint(path string, o saved.Options) (_ *source, err error) {
	if path, err = input.Path(path); err != nil {
		return nil, err
	}
	c, err := elastic.OpenCheckpoint(path)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.Close()
		}
	}()

	m, err := saved.Read(c, o)
	if err != nil {
		return nil, err
	}
	if second := filepath.Join(path, "training-2"); elastic.IsCheckpoint(second) {
		m.Notes = append(m.Notes, "this is the program's first training; later ones are in subdirectories such as "+second)
	}

	f, err := safetensors.FromParts(c.Path, m.Metadata, m.Parts...)
	if err != nil {
		return nil, err
	}
	return &source{Closer: c, file: f, bytes: c.Size, saved: *m}, nil
}

// export writes the weights of a checkpoint into a model file, and reports that to log.
func export(log io.Writer, from, to string, o saved.Options) error {
	if isCheckpoint(to) {
		return console.Usagef("-export %s would overwrite checkpoints: name a new file, as in -export model.safetensors %[1]s", to)
	}
	if info, err := os.Stat(from); err == nil && !info.IsDir() && !isCheckpoint(from) {
		return console.Usagef("%s is not a checkpoint: -export needs the directory of -checkpoint, or a .ckpt file in it", from)
	}

	s, err := openCheckpoint(from, o)
	if err != nil {
		return err
	}
	defer s.Close()
	if err := safetensors.WriteFile(to, s.saved.Metadata, s.saved.Parts...); err != nil {
		return err
	}

	fmt.Fprintf(log, "%s: %s of step %d, from %s\n", to, console.Count(len(s.saved.Parts), "tensor"), s.saved.Steps, s.file.Name())
	printNotes(log, s.saved.Notes)
	return nil
}
