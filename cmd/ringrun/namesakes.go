package main

import (
	"slices"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/urfave/cli/v3"
)

// allowNamesakes removes the command version or check if args start a user's program of that name, as in
// ringrun -n 4 version. Such command lines are older than these commands.
func allowNamesakes(root *cli.Command, args []string) {
	root.Commands = slices.DeleteFunc(root.Commands, func(c *cli.Command) bool {
		if !slices.Contains(args, c.Name) || args[0] == "help" {
			return false
		}

		switch c.Name {
		case "version":
			return len(args) > 1 && isProgram(c.Name)
		case "check":
			return isProgram(c.Name) && (args[0] != c.Name || !slices.ContainsFunc(args[1:], isProgram))
		}
		return false
	})
}

func isProgram(name string) bool {
	_, err := remote.FindProgram(name, nil)
	return err == nil
}
