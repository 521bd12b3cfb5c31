// Ringrun starts the peers of a training run: here, on other hosts over ssh, or
// as newcomers to a run that is under way.
//
// It is a tree of processes, each of which exits when its parent is gone:
//
//	ringrun              the launcher: decides what to start, when to stop, and the exit status
//	  |   JSON lines on stdin and stdout, through ssh for another host
//	  agent              one per host: starts workers, forwards their output
//	  |  \
//	  |   guard          kills what is left when the agent was killed
//	  |
//	  workers            the peers: PROG, each in a process group of its own
//
// The agent and the guard are this same program, with a hidden first argument. Peers find each other by
// gossip, and any of them may die.
//
// This package has the list of commands, the help and the manual page. The commands are in packages under internal:
//
//	launcher     runs a job, from start to exit status
//	agent        is ringrun on each host, and the launcher's connection to it
//	hosts        which hosts, how many workers on each, by which address
//	remote       ssh and srun, builds and copies for other hosts
//	runs         the runs of this user on this host, a client for their peers; ticket, trace
//	control      status, top, ui, logs, stacks, autopsy, stop, drain, witness
//	preflight    doctor, plan
//	python       the module that PyTorch scripts import, and the peer beside each script
//	chaos, kubernetes, model    a command each
//	console, proc, reach        output, processes, addresses
package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	"github.com/cpuguy83/go-md2man/v2/md2man"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/chaos"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/control"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/kubernetes"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/launcher"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/model"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/preflight"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/python"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/urfave/cli/v3"
)

// init locks the main goroutine to the main thread. The kernel sends a worker its parent-death signal when
// the thread that started it exits, not the process; and the signal survives an exec only on the main thread.
func init() { runtime.LockOSThread() }

func main() {
	c := newCommand()
	args := append(os.Args[:1:1], cmdline.Respell(c, os.Args[1:])...)
	err := runs.HideTicket(args)
	if err == nil {
		err = c.Run(context.Background(), args)
	}
	os.Exit(console.ExitCode(err))
}

const helpHead = `ringrun starts peers that train together: on this host, on other hosts, or as
newcomers to a run that is under way.

  ringrun [options] PROG [arguments of PROG]

PROG is a program, python3 and a script, or Go code that is built first: a folder
with a main package, or a .go file. Options stand before PROG; all that follows it
belongs to PROG.

Words:
  peer    one of the group that trains the model, with a copy of it
  worker  the process of a peer: PROG, as ringrun has started it
  host    a machine; it has slots, each for one worker
  view    who the peers are; it has a number, which grows when one comes or goes
  step    one update of the model, from the gradients of all peers
  pass    one peer's forward and backward computation; a step has one or more

Examples:
  ringrun -n 4 ./cmd/mnist -epochs 3         four peers on this host
  ringrun -n 4 python3 train.py              the same for a PyTorch script
  ringrun -H a:2,b:2 ./cmd/mnist             two peers each on the hosts a and b
  ringrun -join 127.0.0.1:41234 ./cmd/mnist  one more peer for the run that listens there
  ringrun -n 4 -codec half ./cmd/mnist       gradients travel as 16-bit floats
`

const helpTail = `
Commands, for the run that has a peer at ADDR; without ADDR, the only one here:
  ringrun status [ADDR]        tells how it goes: every peer, its steps, what it does
  ringrun top [ADDR]           the same, live: the ring, rates, who waits for whom
  ringrun ui [ADDR]            the same in the browser, with charts
  ringrun stacks PEER [ADDR]   prints what every goroutine of a peer does
  ringrun logs [-f] [ADDR]     prints what workers write, if -output or -detach keeps it
  ringrun trace [ADDR]         records a timeline of all peers for chrome://tracing
  ringrun ticket [ADDR]        prints one word with which others can join, from anywhere
  ringrun stop [ADDR]          asks all peers to end, and kills those that do not
  ringrun drain PEER… [-at ADDR]
                               lets peers leave between two steps; the others go on
  ringrun witness ADDR         votes in it, from a third host: see -on-partition
Others:
  ringrun autopsy [RUN|FOLDER|ADDR]
                               tells why a run ended, or what happened to it
  ringrun doctor [-H HOSTS]    tells what would keep a run from working, here or there
  ringrun plan -n 64 …         predicts how long a step takes, and what would help
  ringrun audit FILE…          says whether every sample was used exactly once
  ringrun model FILE…          tells what is in a safetensors file
  ringrun chaos PROG           lets faults happen to a run, and checks its promises
  ringrun kubernetes -n N -image IMAGE PROG
                               prints a manifest for kubectl: a pod for each peer
  ringrun module               prints ringrun.py, with which a script also runs alone
  ringrun man                  prints the manual page
  ringrun help COMMAND         tells more about one of these
  ringrun --version            prints the version
  ringrun completion SHELL     prints what makes bash, zsh, fish or pwsh complete options

Each line of output begins with the number of its worker; lines of ringrun itself
begin with "ringrun:". Ctrl-C lets the workers finish their step, and write a last
checkpoint; a second one, or -grace, kills them. A worker that dies does not end the
run: the others go on, and -restart says how often it is replaced.

Exit status: 0 if every worker that was not killed returned 0, and at least -min-n
of them did; 2 for a mistake on the command line; 128 and the signal's number if
a signal ended ringrun, but 0 if that was SIGTERM and all workers have left between
two steps; 1 otherwise.
`

func newCommand() *cli.Command {
	all := launcher.Command()
	all.Version = cmdline.Version()
	all.CustomRootCommandHelpTemplate = helpHead + helpFlags(all.Flags) + helpTail
	all.Commands = []*cli.Command{
		control.StatusCommand(),
		control.TopCommand(),
		control.UICommand(),
		control.StacksCommand(),
		control.LogsCommand(),
		runs.TraceCommand(),
		runs.TicketCommand(),
		control.StopCommand(),
		control.DrainCommand(),
		control.WitnessCommand(),
		preflight.DoctorCommand(),
		control.AutopsyCommand(),
		preflight.PlanCommand(),
		launcher.AuditCommand(),
		model.Command(),
		chaos.Command(),
		kubernetes.Command(),
		python.ModuleCommand(),
		manual(),
		{Name: "help", Usage: "print this help, or that of a command", ArgsUsage: "[COMMAND]", Action: help},
		{Name: "_agent", Hidden: true, Action: func(_ context.Context, c *cli.Command) error {
			defer remote.UseCached(c.Args().Slice())()
			return agent.Run()
		}},
		python.PeerCommand(),
		{Name: "_unpack", Hidden: true, Action: func(context.Context, *cli.Command) error { return remote.RunUnpack() }},
		{Name: "_prune", Hidden: true, Action: func(_ context.Context, c *cli.Command) error {
			return remote.PruneCache(c.Args().First(), time.Now(), 0, 0)
		}},
	}
	for _, c := range all.Commands {
		c.OnUsageError = all.OnUsageError
	}
	return all
}

// help does what -h does, for ringrun or the command that is named.
func help(ctx context.Context, c *cli.Command) error {
	if name := c.Args().First(); name != "" {
		if c.Root().Command(name) == nil {
			return console.Usagef("there is no command %q", name)
		}
		return cli.ShowCommandHelp(ctx, c.Root(), name)
	}
	return cli.ShowRootCommandHelp(c.Root())
}

// helpFlags formats the flags for -h: grouped by topic, with one dash, wrapped at 80 columns.
func helpFlags(flags []cli.Flag) string {
	const column, width = 22, 80
	var b strings.Builder
	topic := ""
	for _, f := range flags {
		if t, ok := f.(interface{ GetCategory() string }); ok && t.GetCategory() != topic {
			topic = t.GetCategory()
			fmt.Fprintf(&b, "\n%s:\n", topic)
		}
		value, usage := flagHelp(f)
		line := fmt.Sprintf("  %-*s", column-2, "-"+f.Names()[0]+" "+value)
		for _, word := range strings.Fields(usage) {
			if len([]rune(line))+1+len([]rune(word)) > width {
				b.WriteString(line + "\n")
				line = strings.Repeat(" ", column)
			}
			line += " " + word
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}

// flagHelp returns a flag's placeholder (the word in backquotes) and its usage text with the default.
func flagHelp(f cli.Flag) (value, usage string) {
	doc := f.(cli.DocGenerationFlag)
	usage = doc.GetUsage()
	_, value, _ = strings.Cut(usage, "`")
	value, _, _ = strings.Cut(value, "`")
	usage = strings.ReplaceAll(usage, "`", "")
	if v := doc.GetValue(); v != "" && v != "0" && v != "false" {
		usage += fmt.Sprintf(" (default: %s)", strings.Trim(v, `"`))
	}
	return value, usage
}

// manual prints the manual page, for man(1).
func manual() *cli.Command {
	return &cli.Command{
		Name:  "man",
		Usage: "print the manual page: ringrun man > ringrun.1",
		Action: func(context.Context, *cli.Command) error {
			_, err := os.Stdout.Write(md2man.Render([]byte(manualText(newCommand()))))
			return err
		},
	}
}

// manualText returns the manual page in Markdown: the text of -h, the options of all commands, and manualTail.
func manualText(all *cli.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%% RINGRUN 1\n\n# NAME\n\nringrun - start peers that train together\n\n# SYNOPSIS\n\n"+
		"**ringrun** [options] PROG [arguments of PROG]\n\n# DESCRIPTION\n\n")
	b.WriteString(paragraphs(helpHead))
	b.WriteString("# OPTIONS\n\n")
	writeFlags(&b, all.Flags)
	commands, status, _ := strings.Cut(helpTail, "Exit status: ")
	b.WriteString("# COMMANDS AND OUTPUT\n\n" + paragraphs(commands))
	for _, c := range all.Commands {
		if !c.Hidden && len(c.Flags) > 0 {
			fmt.Fprintf(&b, "## ringrun %s\n\n", c.Name)
			writeFlags(&b, c.Flags)
		}
	}
	b.WriteString("# EXIT STATUS\n\n" + status + manualTail)
	return b.String()
}

func writeFlags(b *strings.Builder, flags []cli.Flag) {
	for _, f := range flags {
		value, usage := flagHelp(f)
		if value != "" {
			value = " *" + value + "*"
		}
		fmt.Fprintf(b, "**-%s**%s\n: %s\n\n", f.Names()[0], value, usage)
	}
}

const manualTail = `
# ENVIRONMENT

**RINGRUN_SECRET**
: the secret of the run, in hex, where -secret-file names none

**XDG_STATE_HOME**, **XDG_CACHE_HOME**, **XDG_RUNTIME_DIR**
: where the folders below are; relative paths are ignored

**SLURM_JOB_ID**, …
: within a job of Slurm, the hosts are those of the job

**NO_COLOR**
: no colours on a terminal

Workers have RANK, WORLD\_SIZE and LOCAL\_RANK, and what begins with RINGRUN\_ for the library.

# FILES

**~/.local/state/ringrun/RUN**
: black boxes of the last runs, and with -detach what the workers write

**~/.local/state/ringrun/runs**
: addresses and secrets of runs that go on, for this user only

**~/.cache/ringrun**
: programs that were built here, and copies for this host

# SEE ALSO

**ssh**(1), **srun**(1), **kubectl**(1)
`

// paragraphs turns indented lines into code and keeps the rest.
func paragraphs(text string) string {
	var b strings.Builder
	code := false
	for line := range strings.Lines(text) {
		if indented := strings.HasPrefix(line, "  "); indented != code {
			b.WriteString("\n")
			code = indented
		}
		if code {
			line = "  " + line
		}
		b.WriteString(line)
	}
	return b.String() + "\n"
}
