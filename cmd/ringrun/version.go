package main

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/urfave/cli/v3"
)

// versionCommand does what --version does.
func versionCommand() *cli.Command {
	return &cli.Command{
		Name:  "version",
		Usage: "print the version number, and how ringrun was built",
		Action: func(_ context.Context, c *cli.Command) error {
			if c.Args().Present() {
				return console.Usagef("ringrun version takes no arguments")
			}
			cli.ShowVersion(c.Root())
			if versionProgramExists() {
				fmt.Fprintln(os.Stderr, "ringrun: there is also a program named version; to start it: ringrun -n 1 version")
			}
			return nil
		},
	}
}

// allowVersionProgram removes the command version if args start a user's program of that name, as in
// ringrun -n 4 version. Such command lines are older than the command.
func allowVersionProgram(root *cli.Command, args []string) {
	if len(args) < 2 || !slices.Contains(args, "version") || args[0] == "help" || !versionProgramExists() {
		return
	}
	root.Commands = slices.DeleteFunc(root.Commands, func(c *cli.Command) bool { return c.Name == "version" })
}

func versionProgramExists() bool {
	_, err := remote.FindProgram("version", nil)
	return err == nil
}
