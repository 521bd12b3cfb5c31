package remote

import (
	"strings"
	"testing"
)

func TestSSHOptionsFollowTheConfiguration(t *testing.T) {
	for _, tt := range []struct{ name, value, want, unwanted string }{
		{"remotecommand", "tmux attach", "RemoteCommand=none", "SessionType"},
		{"connecttimeout", "none", "ConnectTimeout=8", "RemoteCommand"},
		{"connecttimeout", "30", "ConnectTimeout=30", "ConnectTimeout=8"},
		{"loglevel", "SILENT", "LogLevel=ERROR", "StdinNull"},
		{"controlpath", "/run/master", "ControlMaster=no", "ControlPath"},
	} {
		got := strings.Join(sshOptions(map[string]string{tt.name: tt.value}), " ")
		if !strings.Contains(got, tt.want) || strings.Contains(got, tt.unwanted) {
			t.Errorf("with %s %s the options are %q, want %s and no %s", tt.name, tt.value, got, tt.want, tt.unwanted)
		}
	}
}
