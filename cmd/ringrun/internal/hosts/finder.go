package hosts

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

const (
	findEvery = 2 * time.Second  // the pause between two runs of the script
	FindWait  = 10 * time.Second // the timeout of one run
	maxAnswer = 1 << 20          // the most bytes that it may print
)

// A Finder discovers hosts for the launcher by polling the user's script (-hosts-from), which prints the
// available hosts in the format of a host file. Find, below, reads the fixed lists of -H, -hostfile and Slurm.
type Finder struct {
	Script string // a shell command
	Dir    string // in which it runs; "": the working directory
	Guard  *proc.Guard
	Note   func(string, ...any)

	failing bool // the user was told that the script fails
}

// ask runs the script once.
func (f *Finder) ask(ctx context.Context) ([]Host, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, FindWait, fmt.Errorf("no answer within %v", FindWait))
	defer cancel()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	cmd := exec.CommandContext(ctx, "sh", "-c", f.Script)
	cmd.Dir = f.Dir
	stdout := limited{overflow: func() { stop(errLongAnswer) }}
	stderr := limited{overflow: func() {}}
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := proc.RunGuarded(cmd, f.Guard); err != nil {
		return nil, proc.FailureCause(ctx, err, stderr.text)
	}
	if len(stdout.text) > maxAnswer {
		return nil, errLongAnswer
	}
	return parseHostLines(string(stdout.text))
}

var errLongAnswer = fmt.Errorf("the script printed more than %d bytes: it must print each host once, and exit", maxAnswer)

// limited is a buffer that keeps at most maxAnswer+1 bytes. It calls overflow once it has that many.
type limited struct {
	text     []byte
	overflow func()
}

func (l *limited) Write(p []byte) (int, error) {
	l.text = append(l.text, p[:min(len(p), maxAnswer+1-len(l.text))]...)
	if len(l.text) > maxAnswer {
		l.overflow()
	}
	return len(p), nil
}

// Next polls the script until its list differs from last. If the script fails or hangs, Next warns once
// and keeps polling.
func (f *Finder) Next(ctx context.Context, last []Host) ([]Host, error) {
	for {
		hosts, err := f.ask(ctx)
		switch {
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case err == nil:
			if f.failing {
				f.Note("-hosts-from %s: the script works again", f.Script)
			}
			f.failing = false
			if !slices.Equal(hosts, last) {
				return hosts, nil
			}
		case !f.failing:
			f.failing = true
			f.Note("-hosts-from %s: %v; keeping the last list of hosts", f.Script, err)
		}
		if err := proc.Sleep(ctx, findEvery); err != nil {
			return nil, err
		}
	}
}

// Watch sends each new list until ctx ends.
func (f *Finder) Watch(ctx context.Context, last []Host, lists chan<- []Host) {
	for {
		hosts, err := f.Next(ctx, last)
		if err != nil {
			return
		}
		last = hosts
		select {
		case lists <- hosts:
		case <-ctx.Done():
			return
		}
	}
}

// First polls the script until its list has at least need slots, or patience has passed.
func (f *Finder) First(ctx context.Context, need int, patience time.Duration) ([]Host, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("the script did not list %d slots within -elastic-timeout %v", need, patience))
	defer cancel()
	hosts, err := f.ask(ctx)
	for err == nil && Slots(hosts) < need {
		f.Note("waiting for hosts: there are %s, and %d are needed", console.Count(Slots(hosts), "slot"), need)
		hosts, err = f.Next(ctx, hosts)
	}
	if err != nil {
		return nil, fmt.Errorf("-hosts-from %s: %w", f.Script, err)
	}
	return hosts, nil
}

// Settings returns the options that Find reads; help is the help text of -H.
func Settings(help string) settings.Table {
	return settings.Table{
		{At: new(string), Flag: "H host hosts", Help: help},
		{At: new(string), Flag: "hostfile machinefile f", Path: true, Help: "read the hosts from this `FILE`, one per line"},
	}
}

// Find returns the hosts that the command line names, or those of the Slurm
// allocation we are in; none means this one.
func Find(c *cli.Command, getenv func(string) string) ([]Host, error) {
	switch named := c.IsSet("H") || c.IsSet("hostfile"); {
	case c.IsSet("hosts-from") && named:
		return nil, console.Usagef("-hosts-from cannot be used together with -H or -hostfile")
	case c.IsSet("hosts-from"), c.IsSet("join") && !named:
		return nil, nil
	case named:
		return Named(c)
	}

	nodes, err := Slurm(getenv)
	if !c.IsSet("n") && !asksForTasks(getenv) {
		for i := range nodes {
			nodes[i].Slots = 1
		}
	}
	return nodes, err
}

// Named returns the hosts of -H or -hostfile, or none.
func Named(c *cli.Command) ([]Host, error) {
	switch list, file := c.String("H"), c.String("hostfile"); {
	case c.IsSet("H") && c.IsSet("hostfile"):
		return nil, console.Usagef("-H and -hostfile cannot be used together")
	case c.IsSet("H") && list == "":
		return nil, console.Usagef("-H: no host is named")
	case c.IsSet("H"):
		hosts, err := parseHosts(list)
		if err != nil {
			return nil, console.Usagef("-H %s: %w", list, err)
		}
		return hosts, nil
	case c.IsSet("hostfile"):
		hosts, err := readHostFile(file)
		if err != nil {
			return nil, console.Usagef("-hostfile %s: %w", file, err)
		}
		return hosts, nil
	}
	return nil, nil
}
