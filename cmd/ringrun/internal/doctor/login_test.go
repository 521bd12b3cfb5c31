package doctor

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestLogindRules(t *testing.T) {
	for _, tt := range []struct {
		answer, user string
		want         bool
	}{
		{`b true|as 0|as 0`, "ada", true},
		{`b false|as 0|as 0`, "ada", false},
		{`b true|as 0|as 0`, "root", false},
		{`b true|as 0|as 1 "adam"`, "ada", true},
		{`b true|as 1 "ada"|as 2 "bob" "ada"`, "ada", false},
		{`b false|as 1 "ada"|as 0`, "ada", true},
		{`b true|as 1 "bob"|as 0`, "ada", false},
		{``, "ada", false},
	} {
		if got := logindKills(strings.ReplaceAll(tt.answer, "|", "\n"), tt.user); got != tt.want {
			t.Errorf("logindKills(%q, %q) = %v, want %v", tt.answer, tt.user, got, tt.want)
		}
	}
}

func TestLogindIsAskedInASession(t *testing.T) {
	bin := t.TempDir()
	script := "#!/bin/sh\necho b true; echo as 0; echo 'as 1 \"another\"'\n"
	if err := os.WriteFile(filepath.Join(bin, "busctl"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)

	for session, want := range map[string]bool{"": false, "7": true} {
		t.Setenv("XDG_SESSION_ID", session)
		findings := JudgeHost("h", Facts{KillsAtLogout: KillsAtLogout(t.Context())}, Plan{})
		warns := slices.ContainsFunc(findings, func(f Finding) bool { return strings.Contains(f.Remedy, "KillUserProcesses=no") })
		if warns != want {
			t.Errorf("in session %q the warning is %v, want %v", session, warns, want)
		}
	}
}

// The errors of ssh and of the remote shell have words in common.
func TestErrorsOfSSHAreNotMisread(t *testing.T) {
	for _, tt := range []struct{ said, want string }{
		{"Cannot execute command-line and remote command.", "RemoteCommand"},
		{"ssh: connect to host h port 22: Permission denied\nexit status 255", ""},
		{"unix_listener: cannot bind to path /x/master: Read-only file system\nexit status 255", "ControlPath"},
		{"Connection timed out during banner exchange\nexit status 255", "ConnectTimeout"},
		{"channel 0: open failed: administratively prohibited\nkex_exchange_identification: Connection closed", "jump host"},
		{"load pubkey \"k\": invalid format\nssh: connect to host h port 22: Connection refused", "no sshd listens"},
		{"ada@h: Permission denied (keyboard-interactive).\nexit status 255", "ControlMaster"},
		{"ada@gate: Permission denied (publickey).\nkex_exchange_identification: Connection closed\nexit status 255", "none of the keys"},
		{"Connection closed by 10.0.0.2 port 22\nexit status 255", "MaxStartups"},
		{"curl: (7) Connection refused\nmkdir: /x: Disk quota exceeded\nexit status 1", "quota"},
		{"Password change required but no TTY available.\nexit status 1", "expired"},
		{"REMOTE HOST IDENTIFICATION HAS CHANGED!", "ssh-keygen -R h; ssh ada@h"},
	} {
		got := ""
		if trouble := Explain("ada@h", tt.said); trouble != nil {
			got = trouble.Cause + "; " + trouble.Remedy
		}
		if !strings.Contains(got, tt.want) || (tt.want == "" && got != "") {
			t.Errorf("%q is explained by %q, want %q", tt.said, got, tt.want)
		}
	}
}
