package launcher

import (
	"context"
	"os"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/ring/slow"
)

// A LinkMeter measures the links between hosts, given the options -network, -port and -cache.
type LinkMeter func(ctx context.Context, all []hosts.Host, network paths.Filter, port int, cache string) (cluster.Links, error)

// SurveyCommand returns the hidden command with which ringbench asks about a run. It reads the command line as the root
// command does, but starts no worker.
func SurveyCommand(measure LinkMeter) *cli.Command {
	c := command(new(options), func(ctx context.Context, c *cli.Command, o *options) error { return printSurvey(ctx, c, o, measure) })
	c.Name, c.Hidden = cluster.SurveyCommand, true
	return c
}

func printSurvey(ctx context.Context, c *cli.Command, o *options, measure LinkMeter) error {
	if err := o.parse(c, os.Args[1:]); err != nil {
		return err
	}
	if _, err := remote.FindProgram(o.prog, o.args); err != nil {
		return err
	}

	s := cluster.Survey{
		InSlurm:      len(o.hosts) > 0 && o.hosts[0].Via == hosts.ViaSlurm,
		Emulated:     emulatedLink(o.worker.Link),
		CanConfine:   true,
		Workers:      o.n,
		Codec:        o.worker.Codec,
		Transport:    o.worker.Transport,
		Local:        o.worker.Local,
		ProgramWords: len(ProgramArgs(c.Args().Slice(), os.Args[1:])),
	}
	if s.InSlurm || c.IsSet("H") || c.IsSet("hostfile") {
		for _, h := range o.hosts {
			s.Hosts = append(s.Hosts, cluster.Host{Name: h.Name, Slots: h.Slots})
		}
	}

	if len(s.Hosts) > 0 {
		ctx, _ = proc.Signals(ctx)
		var err error
		if s.Links, err = measure(ctx, o.hosts, o.network, o.port, o.cache); err != nil {
			return err
		}
	}
	return console.PrintJSON(os.Stdout, s)
}

// emulatedLink returns the link that a valid value of -link describes, or nil if there is none.
func emulatedLink(text string) *plan.Link {
	line, _ := slow.Parse(text)
	if line == (slow.Line{}) {
		return nil
	}
	if line.Rate == 0 {
		line.Rate = input.MaxRate
	}
	return &plan.Link{Latency: line.RTT / 2, Bandwidth: line.Rate}
}
