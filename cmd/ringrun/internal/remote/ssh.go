package remote

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
)

// The user's configuration of ssh decides how a host is reached: keys, jump hosts, forwarded ports, and a ControlMaster
// that has passed a second factor. ringrun overrides only what would keep ssh from carrying a command and its pipes.

const (
	// connectSeconds is how long ssh waits for the greeting of sshd, and so how soon a dead host is reported.
	connectSeconds = 8
	aliveInterval  = 5 * time.Second
	// configWait bounds ssh -G, which runs the user's "Match exec" commands.
	configWait = 5 * time.Second
)

// commandOptions undo the settings of a host that was configured for a terminal or a tunnel.
var commandOptions = []string{
	"RemoteCommand=none",
	"SessionType=default",
	"StdinNull=no",
	"ForkAfterAuthentication=no",
	"PermitLocalCommand=no",   // a LocalCommand would share the pipes
	"ExitOnForwardFailure=no", // only one of several connections can have a port
}

// sshConfig returns the settings that ssh has for a host, by their names in lower case. It makes no connection.
func sshConfig(ctx context.Context, host string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, configWait)
	defer cancel()

	cmd := exec.CommandContext(ctx, "ssh", "-G", host)
	proc.InGroup(cmd)
	text, _ := cmd.Output() // the login reports what is wrong with ssh or its configuration

	config := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		config[name] = value
	}
	return config
}

// sshOptions returns the arguments of ssh that precede a host with these settings.
func sshOptions(config map[string]string) []string {
	configured, _ := strconv.Atoi(config["connecttimeout"]) // "none" by default
	options := []string{
		"BatchMode=yes",
		fmt.Sprint("ConnectTimeout=", max(configured, connectSeconds)),

		// sshd answers no keep-alive message while it waits for PAM or a directory service.
		fmt.Sprint("ServerAliveInterval=", aliveInterval.Seconds()),
		fmt.Sprint("ServerAliveCountMax=", int(hosts.LoginWait/aliveInterval)+1),
	}

	// An older ssh rejects the options that it does not know.
	for _, option := range commandOptions {
		name, _, _ := strings.Cut(option, "=")
		if config[strings.ToLower(name)] != "" {
			options = append(options, option)
		}
	}

	// Other levels hide the errors of ssh, or bury them.
	if config["loglevel"] != "INFO" {
		options = append(options, "LogLevel=ERROR")
	}

	args := []string{"-T"} // overrides RequestTTY
	for _, option := range options {
		args = append(args, "-o", option)
	}
	return args
}
