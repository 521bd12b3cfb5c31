package elastic

import (
	"bytes"
	"context"
	"os"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/elastic/internal/stats"
	"github.com/ringrun/ringrun/membership"
	"go.uber.org/zap/zapcore"
)

// What the program logs by the logger of its Config says where its peer is.
func TestLogOfRun(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	l := stats.Logger("info", "json", zapcore.AddSync(&out))
	cfg := Config{Membership: membership.Config{ID: "p0", Found: true, Secret: make([]byte, 16)}, Logger: l}
	if err := Run(t.Context(), cfg, func(_ context.Context, g *Group) error {
		g.cfg.Logger.Warn("here")
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(out.String()) {
		if strings.Contains(line, `"msg":"here"`) && strings.Contains(line, `"step":0,"peer":"p0"`) {
			return
		}
	}
	t.Errorf("no line says where the peer is:\n%s", &out)
}

func TestPasswordLeavesEnv(t *testing.T) {
	const servers = "alice:hunter2@127.0.0.1:3478"
	t.Setenv("RINGRUN_TURN", servers)
	for call := range 2 {
		cfg, err := FromEnv()
		if left := os.Getenv("RINGRUN_TURN"); err != nil || cfg.TURN != servers || left != "" {
			t.Errorf("call %d: TURN %q, %v; the environment has %q", call, cfg.TURN, err, left)
		}
	}
	t.Setenv("RINGRUN_TURN", "") // for later tests
	if cfg, err := FromEnv(); err != nil || cfg.TURN != "" {
		t.Errorf("set to nothing: TURN %q, %v", cfg.TURN, err)
	}
}

func TestLogFromEnv(t *testing.T) {
	for _, tt := range []struct{ level, format, culprit string }{
		{"loud", "", "RINGRUN_LOG "}, {"", "xml", "RINGRUN_LOG_FORMAT "}, {"info", "console", ""}, {"debug", "JSON", ""},
	} {
		t.Setenv("RINGRUN_LOG", tt.level)
		t.Setenv("RINGRUN_LOG_FORMAT", tt.format)
		cfg, err := FromEnv()
		switch {
		case tt.culprit != "" && (err == nil || !strings.Contains(err.Error(), tt.culprit)):
			t.Errorf("%q, %q: %v, want an error that names %s", tt.level, tt.format, err, tt.culprit)
		case tt.culprit == "" && (err != nil || cfg.Logger.Level().String() != tt.level || cfg.LogFormat != strings.ToLower(tt.format)):
			t.Errorf("%q, %q: %+v, %v", tt.level, tt.format, cfg, err)
		}
	}
}
