package launcher

import (
	"cmp"
	"encoding/json"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/sources"
)

// A runCode is what the launcher knows of the run's code, for agents that start later: on a new or rebooted host, or for
// -max-restarts. The agents compare it with their files; see code.go in their package.
type runCode struct {
	sources sources.Run
	sums    map[string]string // of the program before the first restart, by the name of the host
}

func newRunCode() *runCode { return &runCode{sums: map[string]string{}} }

// learn handles agent.EvSource.
func (r *runCode) learn(host string, e agent.Event) {
	var file sources.File
	if json.Unmarshal(e.Line, &file) == nil {
		r.sources.Add(host, file)
	}
}

// codeFor returns Start.Code for a worker on the host of a connection.
func (o *options) codeFor(c *agent.Conn, isNewcomer bool) (code agent.Code) {
	host := c.Host.Name
	if !o.isRestart() {
		o.code.sums[host] = c.Data.ProgramSum
	}
	if o.script == nil {
		code.Program = c.Prog
		code.Sum = cmp.Or(o.code.sums[host], c.Data.ProgramSum)
	}
	if isNewcomer || o.isRestart() {
		code.Sources = o.code.sources.For(host)
	}
	return code
}
