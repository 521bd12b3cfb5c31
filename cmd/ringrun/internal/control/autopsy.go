package control

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/autopsy"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

const autopsyHelp = `RUN is the name of a run that had peers on this host; the default is the last one. A DIR contains
black boxes that were copied from their hosts; with -H they are fetched by ssh. If the run is still live, its peers are
queried as well: the peers recorded on this host, or the peer at ADDR. All times are converted to this host's clock.

The possible findings, and the evidence for each:

  killed by a signal     the agent; "out of memory" if the kernel counted such
                         a kill in the same second
  crashed                the black box, or the panic on stderr
  ended with a status    the agent; the last line on stderr follows
  did not run            a gap in the black box: the process was paused, as
                         after SIGSTOP, in a suspended host or without a CPU
  was cut off            its black box continues after the group lost the peer
  gone with its host     only the neighbour's copy of the box is left
  kept others waiting    a stall that never ended
  held other bits        the comparison of the peers' models after each step
  wrote no checkpoint    the error; a full disk is named
  was ended              ringrun stop, or an agent that lost its launcher`

// AutopsyCommand returns "ringrun autopsy", which prints why a run ended. It gathers the run's black boxes
// (files in which each peer records its last minutes) from this host, from other hosts and from live
// peers, passes them to autopsy.Examine, and formats the report.
func AutopsyCommand() *cli.Command {
	return &cli.Command{
		Name: "autopsy", Usage: "explain why a run ended, or what happened to it",
		ArgsUsage:   "[RUN | DIR… | ADDR]",
		Description: autopsyHelp,
		Flags: runs.AskFlags(append(hosts.Settings("fetch the run's black boxes from these `HOSTS`"), settings.Table{
			{At: new(bool), Flag: "all", Help: "print the whole timeline"},
			{At: new(bool), Flag: "json", Help: "print one JSON object"},
		}...)),
		Action: func(ctx context.Context, c *cli.Command) error {
			e, err := gather(ctx, c)
			if err != nil {
				return err
			}
			r := autopsy.Examine(e.Case)
			if c.Bool("json") {
				return console.PrintJSON(os.Stdout, r)
			}
			return e.print(os.Stdout, r, c.Bool("all"))
		},
	}
}

// evidence holds the black boxes found for a run, and their sources.
type evidence struct {
	autopsy.Case
	from     []string // names of the sources
	problems []string // what could not be read, and why
	answered []string // IDs of live peers
}

// gather collects the black boxes that the arguments select: a run name, folders, or a peer's address.
func gather(ctx context.Context, c *cli.Command) (*evidence, error) {
	e := &evidence{Case: autopsy.Case{Boot: blackbox.Boot()}}
	e.Look = e.processState
	args, err := cmdline.Paths(c)
	if err != nil {
		return nil, err
	}
	if len(args) == 1 {
		if _, err := hosts.ParseAddrs(args[0]); (err == nil || args[0] == runs.TicketEnv) && !runs.IsFolder(args[0]) {
			return e, e.askPeers(ctx, c, args[0])
		}
	}
	if c.IsSet("H") || c.IsSet("hostfile") {
		if err := e.gatherFrom(ctx, c, args); err != nil {
			return nil, err
		}
		args = nil
	} else if len(args) == 0 || !runs.IsFolder(args[0]) {
		dir, err := folderOf(strings.Join(args, " "))
		if err != nil {
			return nil, err
		}
		args = []string{dir}
	}
	for _, dir := range args {
		if err := e.read(dir, dir); err != nil {
			return nil, err
		}
	}
	if addr := e.liveAddr(); addr != "" {
		if err := e.askPeers(ctx, c, addr); err != nil {
			e.problems = append(e.problems, "query the live peers: "+err.Error())
		}
	}
	return e, nil
}

// gatherFrom reads the local boxes of a run and fetches those on the hosts of -H. The run is the one
// that args name, or else the most recent one on this host.
func (e *evidence) gatherFrom(ctx context.Context, c *cli.Command, args []string) error {
	hosts, err := hosts.Find(c, os.Getenv)
	if err != nil {
		return err
	}
	run := strings.Join(args, " ")
	if runs.IsFolder(run) {
		return console.Usagef("-H and the directory %s cannot be used together", run)
	}
	if dir, err := folderOf(run); err == nil {
		run = filepath.Base(filepath.Dir(dir))
		if err := e.read(dir, dir); err != nil {
			e.problems = append(e.problems, err.Error())
		}
	} else if run != filepath.Base(run) && run != "" {
		return console.Usagef("autopsy -H %s: not a valid name of a run", run)
	} else if run == "" {
		return console.Usagef("autopsy -H: this host has no black boxes of this user's runs: name the RUN, which ringrun printed when it ended")
	}
	if err := e.fetch(ctx, hosts, run); err != nil {
		return err
	}
	if len(e.from) == 0 {
		return fmt.Errorf("found no black boxes of run %s: %s", run, strings.Join(e.problems, "; "))
	}
	return nil
}

// folderOf returns the box folder of the most recent run whose name has the prefix run.
func folderOf(run string) (string, error) {
	dir, err := runs.BoxFolder("any")
	if err != nil {
		return "", err
	}
	all := runs.BoxFolders(filepath.Dir(filepath.Dir(dir)))
	if len(all) == 0 {
		return "", console.Usagef("no run of this user has left a black box here: name a DIR that contains black boxes, or the ADDR of a peer")
	}
	var names []string
	for _, dir := range all {
		name := filepath.Base(filepath.Dir(dir))
		if names = append(names, name); strings.HasPrefix(name, run) {
			return dir, nil
		}
	}
	return "", console.Usagef("there is no run %s, nor a directory of that name; the known runs are %s", run, strings.Join(names, ", "))
}

// read adds the boxes in dir, or in its subfolder runs.BoxesDir. from names the source in messages.
func (e *evidence) read(dir, from string) error {
	if sub := filepath.Join(dir, runs.BoxesDir); runs.IsFolder(sub) {
		dir = sub
	}
	boxes, ends, bad, err := blackbox.ReadFolder(dir)
	if err != nil {
		return err
	}
	if len(boxes)+len(ends)+len(bad) == 0 {
		return fmt.Errorf("%s has no black boxes", from)
	}
	e.from = append(e.from, from)
	e.Boxes, e.Ends = append(e.Boxes, boxes...), append(e.Ends, ends...)
	for _, name := range bad {
		e.problems = append(e.problems, filepath.Join(from, name)+" is not a black box, or is incomplete")
	}
	return nil
}

// liveAddr returns the address of a peer that is still running on this host, or "".
func (e *evidence) liveAddr() string {
	for _, r := range e.Boxes {
		if !runs.Lives(r.Header) {
			continue
		}
		for _, ev := range slices.Backward(r.Events) {
			if ev.Kind == blackbox.Named {
				return ev.Text
			}
		}
	}
	return ""
}

// processState returns the current state of the process that a box belongs to, as far as this host knows.
func (e *evidence) processState(h blackbox.Header) autopsy.State {
	start, state, ok := blackbox.StartOf(h.PID)
	switch {
	case slices.Contains(e.answered, h.ID):
		return autopsy.Running
	case h.Boot != blackbox.Boot():
		if name, _ := os.Hostname(); h.Host == name && h.Keeper == "" {
			return autopsy.Rebooted
		}
		return autopsy.Unknown
	case !ok || start != h.Start || state == "Z" || state == "X":
		return autopsy.Gone
	case state == "T" || state == "t":
		return autopsy.Stopped
	}
	return autopsy.Running
}

// shownLines is the number of timeline lines printed without -all.
const shownLines = 30

func (e *evidence) print(w io.Writer, r autopsy.Report, all bool) error {
	fmt.Fprintf(w, "%s\n\n", r.Cause)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "PEER\tHOST\tSTEPS\tLAST SEEN\tDOING\tMEMORY\tFATE")
	for _, p := range r.Peers {
		fmt.Fprintf(t, "%s\t%s\t%d\t%s\t%s\t%.0f MB\t%s\n", p.Name, p.Host, p.Step, clockTime(p.Seen), p.Phase, float64(p.Memory)/1e6, p.Fate)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	printTracebacks(w, r.Peers)
	lines := r.Timeline
	if !all {
		lines = autopsy.Important(lines, r.Fault, shownLines)
	}
	fmt.Fprintln(w)
	for _, l := range lines {
		mark := " "
		if l.Weight == 3 {
			mark = "*"
		}
		fmt.Fprintf(w, "%s %s  %s: %s\n", mark, clockTime(l.Time), strings.Join(l.Peers, " "), l.Text)
	}
	fmt.Fprintln(w)
	return e.printFooter(w, r, len(r.Timeline)-len(lines))
}

// printTracebacks prints each different traceback once, after the peers that have it.
func printTracebacks(w io.Writer, peers []autopsy.Peer) {
	var texts []string
	who := map[string][]string{}
	for _, p := range peers {
		if text := strings.ReplaceAll(p.Traceback, "\n", "\n  "); text != "" {
			if who[text] = append(who[text], p.Name); len(who[text]) == 1 {
				texts = append(texts, text)
			}
		}
	}
	for _, text := range texts {
		fmt.Fprintf(w, "\n%s:\n  %s\n", strings.Join(who[text], ", "), text)
	}
}

// printFooter prints the sources of the report and what it lacks. left counts the omitted timeline lines.
func (e *evidence) printFooter(w io.Writer, r autopsy.Report, left int) error {
	fmt.Fprintf(w, "run %s, %s; from %s", r.Run, r.Outcome, strings.Join(e.from, ", "))
	if left > 0 {
		fmt.Fprintf(w, "; %d more lines with -all", left)
	}
	fmt.Fprintln(w)
	if len(r.Missing) > 0 {
		fmt.Fprintf(w, "this host has no black box of %s: ringrun autopsy -H a,b fetches black boxes from other hosts; "+
			"after many replacements only the first and the newest are kept\n", console.Few(r.Missing))
	}
	if len(r.Unaligned) > 0 {
		fmt.Fprintf(w, "no clock offset was measured for %s, so the times shown may be off\n", strings.Join(r.Unaligned, ", "))
	}
	for _, s := range e.problems {
		fmt.Fprintln(w, s)
	}
	return nil
}

func clockTime(t int64) string {
	if t == 0 {
		return "-"
	}
	return time.Unix(0, t).Format("15:04:05.000")
}
