package cmdline

import (
	"runtime/debug"
	"testing"
)

func TestCommitOf(t *testing.T) {
	revision := debug.BuildSetting{Key: "vcs.revision", Value: "0123456789abcdef0123"}
	modified := debug.BuildSetting{Key: "vcs.modified", Value: "true"}

	for _, tt := range []struct {
		version  string
		settings []debug.BuildSetting
		want     string
	}{
		{"(devel)", nil, ""},
		{"v0.5.0", []debug.BuildSetting{revision}, "0123456789ab"},
		{"v0.5.0+dirty", []debug.BuildSetting{revision, modified}, "0123456789ab+dirty"},
		{"v0.0.0-20261226204536-01b817ea97b7", nil, "01b817ea97b7"},
	} {
		if got := commitOf(&debug.BuildInfo{Main: debug.Module{Version: tt.version}, Settings: tt.settings}); got != tt.want {
			t.Errorf("%s with %v has the commit %q, want %q", tt.version, tt.settings, got, tt.want)
		}
	}
}
