package runs

import (
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// KeepEnd stores how a worker of another host has ended, for ringrun autopsy. The run does not depend on that, so errors
// are ignored.
func KeepEnd(run string, end blackbox.End) {
	_ = ownfiles.Do(func() error {
		if dir := BoxesFor(run); dir != "" {
			return end.Write(dir)
		}
		return nil
	})
}
