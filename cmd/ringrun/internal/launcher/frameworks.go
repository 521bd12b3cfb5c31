package launcher

import (
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

// With -elastic, a script for Hugging Face's Trainer or for Lightning acts as one process on each worker. The Python
// package does the rest; see its folder integrations/trainers.

// elasticEnv is set with -elastic, to the value of -accumulate. It travels in options.env, which also reaches a launcher
// that attaches.
const elasticEnv = "RINGRUN_ELASTIC="

// frameworkOptions is that part of the command line.
type frameworkOptions struct {
	wantsElastic bool
	accumulate   int
}

func (f *frameworkOptions) settings() settings.Table {
	return settings.About("Scripts for Trainer or Lightning", settings.Table{
		{At: &f.wantsElastic, Flag: "elastic", Help: "run a script that was written for one process, with workers that may come and go"},
		{At: &f.accumulate, Flag: "accumulate", Default: "1", Min: "1", Max: "65536", Help: "with -elastic, multiply the script's gradient " +
			"accumulation by `N`, so that an update has as many rows as under N ranks of torchrun"},
	})
}

// parseFrameworks checks these options, once the workers' variables and the grace of ranks are known.
func (o *options) parseFrameworks(c *cli.Command) error {
	if !o.wantsElastic {
		if c.IsSet("accumulate") {
			return console.Usagef("-accumulate needs -elastic, which is not given")
		}
		return nil
	}

	if o.recover {
		return console.Usagef("-recover is for fixed ranks, and -elastic replaces a lost worker without it: leave -recover out")
	}
	o.env = append(o.env, elasticEnv+strconv.Itoa(o.accumulate))
	o.worker.Grace = o.rankGrace // one step of a large model takes seconds
	return nil
}

// elasticFlags returns these options as the run was started with them.
func (r *request) elasticFlags() []string {
	for _, variable := range r.env {
		switch factor, ok := strings.CutPrefix(variable, elasticEnv); {
		case ok && factor == "1":
			return []string{"-elastic"}
		case ok:
			return []string{"-elastic", "-accumulate", factor}
		}
	}
	return nil
}

func (o *options) isElastic() bool { return o.elasticFlags() != nil }

// placeEnv returns the variables that tell a worker its place in the run. With -elastic it has no rank, by which the script
// or its framework would divide the work a second time.
func (p *pool) placeEnv(w *worker) []string {
	env := []string{"RINGRUN_SLOTS=" + strconv.Itoa(p.workersBeside(w))}
	if _, _, hasRank := p.place(w); w.Newcomer || !hasRank {
		env = append(env, "RINGRUN_NEWCOMER=1")
	}
	if p.opts.isElastic() {
		return append(env, "RINGRUN_SLOT="+strconv.Itoa(w.slot.local))
	}
	return append(env, p.torchrunEnv(w)...)
}
