package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/internal/help"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/launcher"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/urfave/cli/v3"
)

const introduction = `PROG is an executable, python3 followed by a script, or Go code that is built first: a directory with a main
package, or a .go file. Put ringrun's options before PROG; everything after PROG is passed to it.

Examples:
  ringrun -n 4 ./cmd/mnist -epochs 3       four peers on this host
  ringrun -n 4 python3 train.py            the same for a PyTorch script
  ringrun -H a:2,b:2 ./cmd/mnist           two peers each on the hosts a and b
  ringrun -H a,b -elastic python3 tune.py  a script for Trainer or Lightning
  ringrun check python3 train.py           verify your program`

// usual is the part of the overview that lists options and commands. Each has one line, so the words are fewer than
// those of its own help.
const usual = `Usual options:
  -n N             start N peers
  -H HOSTS         start them on these hosts, over ssh: name:slots,…
  -env NAME        pass an environment variable to the other hosts
  -join ADDR       add peers to a run, given a peer's address or a ticket
  -checkpoint DIR  write checkpoints; the same command resumes from them
  -elastic         run a script for Trainer or Lightning without a change
  -codec CODEC     for slow networks: compress the gradients, as with int8
  -local K         for slow networks: communicate only every K steps
  -grace TIME      after Ctrl-C, wait at most this long for the step to end
  -detach          leave the run in the background

Commands:
  check            verify that peers and failures do not change the model
  doctor           look for problems of the hosts and their network
  status           show each peer of a run, and where its time goes
  ui               show a run in the browser
  ticket           print an invitation to a run
  attach           follow a run again, and fetch its results
  stop             end a run
  autopsy          explain why a run ended
`

const terms = `Terms:
  peer    a member of the group that trains the model; each has a copy
  worker  the process of a peer: PROG, as ringrun has started it
  host    a machine; it has a slot for each worker
  view    the numbered list of peers; it changes when a peer joins or leaves
  step    one update of the model, from the gradients of all peers
  pass    one peer's forward and backward computation; a step has one or more`

const ending = `Each line of output begins with the number of its worker, or with "ringrun:". Ctrl-C lets the workers finish their
step and, with -checkpoint, write a last checkpoint; a second Ctrl-C kills them. A worker that dies does not end the
run: the other workers continue, and -restart sets how often it is replaced.

` + launcher.ExitStatus

// A helpTopic is a part of the help that ringrun help prints by itself.
type helpTopic struct {
	name string

	// text makes the part from the whole help.
	text func(whole help.Page) string
}

var helpTopics = []helpTopic{
	{"hosts", optionsAbout("Workers and hosts", "run/ssh.md")},
	{"joining", optionsAbout("Finding the other peers", "run/resizing.md")},
	{"failures", optionsAbout("Peers that come and go", "run/failures.md")},
	{"gradients", optionsAbout("Sending gradients", "run/slow-links.md")},
	{"privacy", optionsAbout("Sites with data of their own", "run/privacy.md")},
	{"checkpoints", optionsAbout("Checkpoints", "run/checkpoints.md")},
	{"watching", optionsAbout("Watching a run", "run/watching.md")},
	{"trainer", optionsAbout("Scripts for Trainer or Lightning", "pytorch/trainer.md")},
	{"torchrun", optionsAbout("Scripts for torchrun or horovodrun", "pytorch/torchrun.md")},
	{"commands", func(whole help.Page) string { return help.Page{Name: whole.Name, Commands: whole.Commands}.Body() }},
	{"terms", func(help.Page) string { return help.Page{Notes: terms}.Body() }},
	{"exit", func(help.Page) string { return help.Page{Notes: ending}.Body() }},
	{"all", everything},
}

// Package cli calls these functions for ringrun -h, and for ringrun -h COMMAND.
func init() {
	cli.ShowRootCommandHelp = showRootHelp
	cli.ShowCommandHelp = showHelp
}

func helpCommand() *cli.Command {
	return &cli.Command{
		Name:            "help",
		Usage:           "print the help of ringrun, or of a command, a topic or an option",
		ArgsUsage:       "[COMMAND | TOPIC | OPTION]",
		Description:     "The topics are " + strings.Join(topicNames(), ", ") + ".",
		SkipFlagParsing: true, // the argument may be an option of ringrun
		HideHelpCommand: true,
		ShellComplete: func(_ context.Context, c *cli.Command) {
			fmt.Fprintln(c.Root().Writer, strings.Join(helpNames(c.Root()), "\n"))
		},
		Action: func(ctx context.Context, c *cli.Command) error {
			name := c.Args().First()
			if name == "--" {
				name = c.Args().Get(1)
			}

			switch strings.TrimLeft(name, "-") {
			case "":
				return showOverview(c.Root())
			case "h", "help":
				name = c.Name
			}
			return showHelp(ctx, c.Root(), name)
		},
	}
}

// showRootHelp prints the overview for -h, or the help of the topic or option that follows it.
func showRootHelp(root *cli.Command) error {
	if name := root.Args().First(); name != "" {
		return showHelp(context.Background(), root, name)
	}
	return showOverview(root)
}

// showOverview prints what a new user needs first, and how to get the rest.
func showOverview(root *cli.Command) error {
	var others []string
	for _, c := range root.Commands {
		if !c.Hidden && !strings.Contains(usual, "\n  "+c.Name+" ") {
			others = append(others, c.Name)
		}
	}

	page := help.Page{
		Name:    root.Name,
		Summary: root.Usage,
		Args:    "[options] " + root.ArgsUsage,
		Description: introduction + "\n\n" + usual +
			help.Wrap("  and ", "  ", strings.Join(others, ", ")),
		Notes: "ringrun help NAME explains a command, an option, or one of these topics:\n" +
			help.Wrap("  ", "  ", strings.Join(topicNames(), ", ")),
	}
	_, err := fmt.Fprint(root.Writer, page)
	return err
}

// showHelp prints the help of the command, topic or option with the given name. Where an option is named like one of
// the others, as -trace is, only a leading dash selects it.
func showHelp(ctx context.Context, c *cli.Command, name string) error {
	if c != c.Root() || c.Command(name) != nil {
		return cli.DefaultShowCommandHelp(ctx, c, name)
	}

	text, found := helpText(cmdline.Page(c), name)
	if !found {
		if near := cmdline.Nearest(name, helpNames(c)); near != "" {
			return console.Usagef("there is no command, topic or option %q; did you mean %s?", name, near)
		}
		return console.Usagef("there is no command, topic or option %q", name)
	}
	_, err := io.WriteString(c.Writer, text)
	return err
}

// helpText returns the help of a topic or of an option.
func helpText(whole help.Page, name string) (text string, found bool) {
	for _, topic := range helpTopics {
		if topic.name == name {
			return topic.text(whole), true
		}
	}

	flag := strings.ReplaceAll(strings.TrimLeft(name, "-"), "_", "-")
	for _, option := range whole.Options {
		if slices.Contains(strings.Fields(option.Flag), flag) {
			return help.Page{Options: settings.Table{option}}.Body(), true
		}
	}
	return "", false
}

// optionsAbout returns the text function of a topic that lists the options under a heading, and names a page of the manual.
func optionsAbout(heading, page string) func(help.Page) string {
	return func(whole help.Page) string {
		part := help.Page{Notes: "The manual has more in docs/" + page + "."}
		for _, option := range whole.Options {
			if option.Topic == heading {
				part.Options = append(part.Options, option)
			}
		}
		return part.Body()
	}
}

// everything returns the whole help of ringrun, followed by that of each command.
func everything(whole help.Page) string {
	pages := []string{whole.String()}
	for _, command := range whole.Commands {
		pages = append(pages, command.String())
	}
	return strings.Join(pages, "\n"+strings.Repeat("-", help.Width)+"\n")
}

func topicNames() (names []string) {
	for _, topic := range helpTopics {
		names = append(names, topic.name)
	}
	return names
}

// helpNames returns the names of the topics and of the commands.
func helpNames(root *cli.Command) []string {
	names := topicNames()
	for _, c := range root.VisibleCommands() {
		names = append(names, c.Name)
	}
	return names
}
