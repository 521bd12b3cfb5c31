package remote

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"slices"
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
// The setting of ControlMaster is replaced, for canBeMaster.
func sshConfig(ctx context.Context, host string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, configWait)
	defer cancel()

	cmd := exec.CommandContext(ctx, "ssh", "-G", "-o", "ControlMaster=yes", host)
	proc.InGroup(cmd)
	text, _ := cmd.Output() // the login reports what is wrong with ssh or its configuration

	config := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		config[name] = value
	}
	return config
}

// canBeMaster reports whether the option ControlMaster reaches OpenSSH. The user's ssh may be a script, or another client.
func canBeMaster(config map[string]string) bool {
	return config["controlmaster"] == "true" || config["controlmaster"] == "yes"
}

// hasUsersMaster reports whether the user's own ControlMaster for a host is running.
func hasUsersMaster(ctx context.Context, host string, config map[string]string) bool {
	if config["controlpath"] == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, configWait)
	defer cancel()

	cmd := exec.CommandContext(ctx, "ssh", append(sshOptions(config), "-O", "check", host)...)
	proc.InGroup(cmd)
	return cmd.Run() == nil
}

func hasProxy(config map[string]string) bool { return proxyOf(config) != "" }

// proxyOf returns the setting that leads to a host, or "" if it is reached directly.
func proxyOf(config map[string]string) string {
	return cmp.Or(config["proxyjump"], config["proxycommand"])
}

// connectTimeout returns how long the sshd of a host with these settings may take to answer.
func connectTimeout(config map[string]string) time.Duration {
	configured, _ := strconv.Atoi(config["connecttimeout"]) // "none" by default
	return time.Duration(max(configured, connectSeconds)) * time.Second
}

// sshOptions returns the arguments of ssh that precede a host with these settings. The options in first take precedence.
func sshOptions(config map[string]string, first ...string) []string {
	options := []string{
		"BatchMode=yes",
		"ControlMaster=no", // a command that became the user's master would linger
		fmt.Sprint("ConnectTimeout=", int(connectTimeout(config).Seconds())),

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
	for _, option := range slices.Concat(first, options) {
		args = append(args, "-o", option)
	}
	return args
}
