// Ringbench measures how a training program scales, how fast peers all-reduce, and how well emulated training of
// known models scales.
//
//	ringbench report -n 1-4 -- .
//	ringbench allreduce -n 2 -sizes 4,1K,64K,1M,16M,64M
//	ringbench allreduce -H a,b,c
//	ringbench allgather -n 4 -sizes 1M; and all others that "ringbench help" names
//	ringbench scale -n 1,2,4 -model resnet50,vgg16 -plot scale.svg
//	ringbench scale -n 1,2,4 -model mnist -- -hidden 512,512
//	ringbench versus-ddp -works gpt2,lora
//	ringbench versus-failures -plot failures.svg
//	ringbench kernels
//	ringbench methods -n 8 -rate 1Gbit -plot methods.svg
//	ringbench simulate -scenario spot -n 10,100,1000
//
// The commands parse flags and print results; the measurements are in package bench, and in the folder internal.
// Peers are copies of this program, started with the hidden command "peer".
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/urfave/cli/v3"
	"golang.org/x/term"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/cmd/internal/cmdline"
)

func main() {
	if len(os.Args) == 2 && os.Args[1] == peerCommand {
		os.Exit(peer(nil))
	}
	if wantsLab(os.Args) {
		if status, ran := lab.Enter(); ran {
			os.Exit(status)
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	os.Exit(run(ctx, os.Args, os.Stdout, os.Stderr))
}

// peerCommand is the argument with which ringbench starts itself as a peer.
const peerCommand = "peer"

// orphanTimeout is how long a peer may keep running after its launcher has gone.
const orphanTimeout = 2 * time.Second

// peer is the main function of a worker, and returns its exit status. It ignores Ctrl-C, which
// the launcher, on the same terminal, handles.
func peer(wrap func(bench.Comm) bench.Comm) int {
	signal.Ignore(os.Interrupt)
	input, err := jobInput()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}

	exit := func() { time.AfterFunc(orphanTimeout, func() { os.Exit(1) }) }
	if bench.Serve(context.Background(), input, os.Stdout, wrap, exit) != nil {
		return 1
	}
	return 0
}

// errWrong reports that the measurements completed, but some collectives returned wrong values.
var errWrong = errors.New("wrong results; see the errors column")

// run executes a command line and returns the exit status.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	p := &program{stdout: stdout, stderr: stderr, line: newStatusLine(stderr)}
	cmd := p.command()
	err := cmd.Run(ctx, append(args[:1:1], cmdline.Respell(cmd, args[1:])...))
	p.line.clear()
	if errors.Is(err, context.Canceled) {
		err = errors.New("interrupted")
	}
	if err != nil {
		fmt.Fprintf(stderr, "ringbench: %v\n", err)
		return 1
	}
	return 0
}

const firstCommands = `Most users need only these:
  ringbench report -n 1-4 -- .         speedup of your program on 1 to 4 peers
  ringbench compare old.json new.json  whether a change has made it faster
  ringbench allreduce -n 4             speed of the all-reduce on this machine
  ringbench allreduce -H a,b,c         the same between hosts`

const labHelp = `Every result is checked before it is timed. ringbench COMMAND -h explains a command, and
ringbench --version prints the version.

With -link, ringbench emulates the network in its own process. A link queues 100 ms of
packets and drops any more. The emulation needs Linux with /dev/net/tun, and root or user namespaces.`

const exitStatus = "The exit status is 0, or 1 after any failure or wrong result."

// command returns the root command, with all subcommands.
func (p *program) command() *cli.Command {
	cmd := &cli.Command{
		Name:        "ringbench",
		Usage:       "measure how training scales, and how fast peers communicate",
		ArgsUsage:   "COMMAND [options]",
		Description: firstCommands,
		Commands: slices.Concat(
			cmdline.Topic("Your program", reportCommand(p), compareCommand(p)),
			cmdline.Topic("Collectives", p.sweepCommands()...),
			cmdline.Topic("Parts of an all-reduce", p.kernelsCommand()),
			cmdline.Topic("Training", p.scaleCommand(), p.codecsCommand()),
			cmdline.Topic("Comparisons with other systems", p.versusCommand(), p.ddpCommand(), p.failuresCommand()),
			cmdline.Topic("Simulations", methodsCommand(p), simulateCommand(p))),
		StopOnNthArg:   new(1), // so that an unknown command is reported, and not its flags
		Version:        cmdline.Version(),
		Writer:         p.stdout,
		ErrWriter:      p.stderr,
		ExitErrHandler: func(context.Context, *cli.Command, error) {}, // run reports errors
		Action: func(_ context.Context, c *cli.Command) error {
			if c.Args().Present() {
				var names []string
				for _, c := range c.VisibleCommands() {
					names = append(names, c.Name)
				}
				return fmt.Errorf("no command %q; the commands are %s", c.Args().First(), strings.Join(names, ", "))
			}
			return cli.ShowAppHelp(c)
		},
	}
	for _, c := range cmd.Commands {
		if c.ArgsUsage == "" {
			c.Before = func(ctx context.Context, c *cli.Command) (context.Context, error) { return ctx, onlyFlags(c) }
		}
	}
	for _, c := range append(cmd.Commands, cmd) {
		c.Metadata = map[string]any{cmdline.Notes: exitStatus}
		c.OnUsageError = func(_ context.Context, c *cli.Command, err error, _ bool) error {
			err = cmdline.Mistake(c, err, cmdline.SSHRemedies, "-%s: %q, %s")
			if strings.Contains(c.ArgsUsage, "options of ringrun") && strings.Contains(err.Error(), "not defined") {
				return fmt.Errorf("%w (the options of ringrun belong after --: ringbench %s %s)", err, c.Name, c.ArgsUsage)
			}
			return err
		}
	}
	cmd.Metadata[cmdline.Notes] = labHelp + "\n\n" + exitStatus
	return cmd
}

func onlyFlags(c *cli.Command) error {
	if c.Args().Present() {
		return fmt.Errorf("unexpected argument %q: this command takes only flags", c.Args().First())
	}
	return nil
}

// program is one run of ringbench.
type program struct {
	stdout, stderr io.Writer
	line           *statusLine
}

// launch runs a job on peers, each of which is this program again.
func (p *program) launch(ctx context.Context, peers int, f common, job bench.Job, report func(bench.Result)) error {
	world := lab.New()
	defer world.Close()
	on, err := f.sites(world, peers)
	if err != nil {
		return err
	}
	return p.launchOn(ctx, on, peers, f, job, report)
}

// launchOn is like launch, with the peers on the given simulated hosts, if any.
func (p *program) launchOn(ctx context.Context, on []*lab.Host, peers int, f common, job bench.Job, report func(bench.Result)) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	return bench.Launch{
		Peers:     peers,
		Transport: f.peer.Transport,
		Codec:     f.peer.Codec,
		Hosts:     f.hosts,
		Netns:     f.netns,
		On:        on,
		Job:       job,
		Command:   []string{self, peerCommand},
		Seated:    f.seated,
		Stderr:    p.line.above(p.stderr),
		Report:    report,
		Progress:  p.line.show,
	}.Run(ctx)
}

// row prints a result: as a line of JSON, or as a table row by calling write.
func (p *program) row(asJSON bool, result any, write func(io.Writer)) {
	p.line.clear()
	if asJSON {
		_ = json.NewEncoder(p.stdout).Encode(result)
	} else {
		write(p.stdout)
	}
}

// A statusLine shows progress on the last line of a terminal. Without a terminal it prints nothing.
type statusLine struct {
	w io.Writer // nil without a terminal

	mu    sync.Mutex // guards shown, and w against mixed output
	shown bool
}

func newStatusLine(w io.Writer) *statusLine {
	if f, ok := w.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return &statusLine{w: w}
	}
	return &statusLine{}
}

const eraseLine = "\r\x1b[K"

func (s *statusLine) show(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.w != nil {
		fmt.Fprint(s.w, eraseLine+text)
		s.shown = true
	}
}

// clear makes room for other output.
func (s *statusLine) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.erase()
}

func (s *statusLine) erase() {
	if s.shown {
		fmt.Fprint(s.w, eraseLine)
		s.shown = false
	}
}

// above returns a writer to w that clears the line first.
func (s *statusLine) above(w io.Writer) io.Writer { return &aboveLine{s, w} }

type aboveLine struct {
	line *statusLine
	w    io.Writer
}

func (a *aboveLine) Write(b []byte) (int, error) {
	a.line.mu.Lock()
	defer a.line.mu.Unlock()
	a.line.erase()
	return a.w.Write(b)
}
