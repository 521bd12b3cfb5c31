package proc

import (
	"context"
	"os/exec"
	"strings"
	"time"
)

// systemWait is how long ShutsDown waits for systemd.
const systemWait = time.Second

// ShutsDown asks systemd whether this host is shutting down. isKnown is false if there is no systemd, or if it cannot be
// asked, as when its bus has been stopped already.
func ShutsDown() (shutsDown, isKnown bool) {
	ctx, cancel := context.WithTimeout(context.Background(), systemWait)
	defer cancel()
	cmd := exec.CommandContext(ctx, "systemctl", "is-system-running")
	cmd.WaitDelay = systemWait
	state, _ := cmd.Output() // its status is 0 only for "running"

	switch strings.TrimSpace(string(state)) {
	case "stopping":
		return true, true
	case "initializing", "starting", "running", "degraded", "maintenance":
		return false, true
	}
	return false, false
}
