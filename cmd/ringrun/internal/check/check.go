// Package check implements the command ringrun check. It runs a program with one peer, with two, and through failures, and
// compares the states after every step and the files that are left. It knows nothing of the program's source.
//
// docs/check.md has the rules: the trials, what is compared, and the tolerances. These details are not there:
//
// Each trial is compared with the first run, which has one peer, except that the kill is compared with the two peers. These divide
// each batch 3 to 2, where the loop allows that. The kill comes about halfway. The resume comes after about a third of the steps, and
// usually again before the last epoch. In Go, solvers and kept variables count only after a kill or a resume. A Go program that saves
// its state in a format of its own, takes local steps or scales its batch has only the trial with the resume.
//
// All runs begin with the same weights, also without a seed, and a script's first worker gets the same seed for torch. The
// kill hits the first of two peers after its backward pass, and the other waits for the replacement. In a loop over
// Batches it then computes all rows of that step, so that trial rounds differently from the one with two peers.
//
// When one peer and two run once more, dropout is off in layers, functions, attention, recurrent layers and masks from
// bernoulli_. Batch norm leaves the running statistics alone.
//
// Files of torch.save are read without running code from them. A new process may number its folder anew, such as version_3
// for version_1. Tensors and numbers in JSON are then compared across the two.
//
// In a script, noise and mixup draw other numbers on two peers. A further run with other seeds
// measures their effect. Its kill and its resume draw the same numbers as the runs that they are compared with, and stay exact.
//
// # The source
//
//	trials.go, faults.go    which runs there are, and the steps of their faults
//	run.go, runner.go       one run, and how it is led step by step
//	limits.go               where a long run is cut
//	process.go, launch.go   its launcher, from outside and from inside
//	protocol.go             the connection to each peer
//	tape.go                 the weights of the first run, from which the others continue
//	files.go, results.go    the files that a run leaves, and which of them count
//	verdict.go              the verdict on a trial; package compare has its arithmetic
//	printed.go              numbers that a resumed run prints differently
//	report.go, words.go, progress.go   the output
//	kill.go                 one run with a kill, for ringrun doctor -devices
package check

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/internal/scratch"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/confined"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/launcher"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

const description = `Runs PROG on this host with one peer, with two peers, with a kill and a newcomer, and with a stop and a resume.
It compares the weights and the declared state after every step, and the files that are left. PROG is a Go program, or a
script with Replica or for -elastic, and needs no change.

The runs change none of your files, wherever the program writes: a write goes to a scratch copy, or is denied. On a host
that can do neither, the check refuses to begin. Outside services, such as an experiment tracker, see each run.`

const exitStatus = "The exit status is 0 if all runs are the same, 1 if one is different, 2 for a mistake on the command line, " +
	"and 3 if the check cannot tell."

// options are those of the command.
type options struct {
	command []string
	// steps is 0 by default, and accumulate without -elastic.
	steps, accumulate int
	isElastic, asJSON bool
}

// Command returns ringrun check.
func Command() *cli.Command {
	o := new(options)
	return &cli.Command{
		Name: "check", Usage: "verify that a program trains the same model with more peers, and through failures",
		ArgsUsage: "PROG [arguments of PROG]", Description: description, StopOnNthArg: new(1),
		Metadata: map[string]any{cmdline.Notes: exitStatus},
		Flags: cmdline.Flags(settings.Table{
			{At: &o.steps, Flag: "steps", Help: fmt.Sprintf("compare up to `N` steps "+
				"(default: all, if the program ends within %d steps and %v; otherwise the report gives the number)", mostSteps, mostTime)},
			{At: &o.isElastic, Flag: "elastic", Help: "run a script for Trainer or Lightning, as ringrun -elastic does"},
			{At: &o.accumulate, Flag: "accumulate", Default: "1", Min: "1", Max: "65536", Help: "with -elastic, multiply the script's gradient accumulation by `N`"},
			{At: &o.asJSON, Flag: "json", Help: "print the report as one JSON object"},
		}),
		Action: func(ctx context.Context, c *cli.Command) error {
			if err := o.parse(c); err != nil {
				return err
			}
			return o.run(ctx)
		},
	}
}

func (o *options) parse(c *cli.Command) error {
	o.command = launcher.ProgramArgs(c.Args().Slice(), os.Args[1:])
	switch {
	case len(o.command) == 0 || o.command[0] == "":
		return console.Usagef("no PROG given: name the program to check, as in: ringrun check python3 train.py")
	case c.IsSet("steps") && o.steps < 2:
		return console.Usagef("-steps %d: a fault needs at least 2 steps", o.steps)
	case c.IsSet("accumulate") && !o.isElastic:
		return console.Usagef("-accumulate needs -elastic, which is not given")
	case !o.isElastic:
		o.accumulate = 0
	}
	return nil
}

func (o *options) run(ctx context.Context) error {
	program, err := remote.FindProgram(o.command[0], o.command[1:])
	if err != nil {
		return console.Usagef("%w", err)
	}

	ctx, _ = proc.Signals(ctx)
	report, err := o.check(ctx, program)
	if signal, ok := errors.AsType[proc.Interrupted](context.Cause(ctx)); ok {
		return console.ExitStatus(128 + int(signal))
	}
	if err != nil { // status 1 would mean that the program is wrong
		report = newReport(0, Trial{Name: firstName, Verdict: Unknown, Detail: err.Error()})
	}

	report.printOutput(os.Stderr)
	if !o.asJSON {
		report.print(os.Stdout)
	} else {
		printLines(os.Stderr, report.notes)
		if err := console.PrintJSON(os.Stdout, report); err != nil {
			return err
		}
	}
	return console.ExitStatus(exitStatuses[report.Verdict])
}

// check builds the program, and checks it in a scratch folder, which it removes afterwards.
func (o *options) check(ctx context.Context, program remote.Program) (*Report, error) {
	out := console.NewPrinter(os.Stderr, os.Stderr)
	executable, err := build(ctx, program, out)
	if err != nil {
		return nil, err
	}
	o.command = slices.Concat([]string{executable}, o.command[1:])

	space, err := scratch.New(ctx, ".", confined.OwnCache()...)
	if err != nil {
		return nil, err
	}
	c, err := newChecker(space, *o, newProgress(os.Stderr))
	if err != nil {
		return nil, err
	}
	defer c.close()

	if space.IsCopy() {
		out.Note("the runs work in a copy of this directory; a write elsewhere may be denied, and its file is then not compared")
	}
	return c.check(ctx), nil
}

// build compiles Go code once, in its own folder, where the relative paths of its go.mod are right.
func build(ctx context.Context, program remote.Program, out *console.Printer) (string, error) {
	guard, err := proc.StartGuard()
	if err != nil {
		return "", err
	}
	defer guard.Close()

	installer := remote.Installer{Prog: program, Guard: guard, Out: out}
	return installer.BuildHere(ctx)
}
