package launcher

import "github.com/ringrun/ringrun/cmd/ringrun/internal/confined"

// confine prepares a measured run that must change no file; see package confined. Its workers may write in the directory that
// divertCheckpoints has made. It keeps no records, which would replace those of a real run.
func (o *options) confine(checkpoints string) error {
	if !confined.IsRequested() {
		return nil
	}
	o.output = ""
	o.audit = ""
	o.trace.File = ""
	return confined.Open(checkpoints)
}
