package doctor

import (
	"context"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strings"
)

// An agent and its workers stay in the login session that has started them. systemd-logind may kill all processes of a
// session when it ends, even for a user who has enabled lingering.

// LogoutRemedy tells a user how to keep logind from doing that.
const LogoutRemedy = "in /etc/systemd/logind.conf, set KillUserProcesses=no or add this user to KillExcludeUsers; then systemctl restart systemd-logind"

// KillsAtLogout asks logind whether it kills this process at logout. It returns false if there is no logind to ask.
func KillsAtLogout(ctx context.Context) bool {
	if os.Getenv("XDG_SESSION_ID") == "" {
		return false
	}
	name := os.Getenv("USER")
	if current, err := user.Current(); err == nil {
		name = current.Username
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTime)
	defer cancel()
	answer, err := exec.CommandContext(ctx, "busctl", "get-property",
		"org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager",
		"KillUserProcesses", "KillOnlyUsers", "KillExcludeUsers").Output()
	return err == nil && logindKills(string(answer), name)
}

// logindKills applies the rules of logind.conf(5) to a user. answer has a line for each of the three properties:
//
//	b true
//	as 0
//	as 2 "ada" "root"
func logindKills(answer, name string) bool {
	lines := strings.Split(strings.TrimSpace(answer), "\n")
	if len(lines) != 3 {
		return false
	}
	everyone, only, excluded := lines[0], lines[1], lines[2]

	const emptyList = "as 0"
	isListed := func(list string) bool { return slices.Contains(strings.Fields(list), `"`+name+`"`) }
	switch {
	case isListed(excluded), excluded == emptyList && name == "root":
		return false
	case only != emptyList:
		return isListed(only)
	}
	return everyone == "b true"
}

func (p *checklist) logout(f Facts) {
	if f.KillsAtLogout {
		p.add(Warn, "logout", "workers on this host end with the login that has started them: after -detach, or when the launcher's connection is lost",
			LogoutRemedy,
			"systemd-logind kills this user's processes at logout")
	}
}
