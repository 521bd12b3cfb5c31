package launcher

import (
	"slices"
	"testing"

	"github.com/ringrun/ringrun/elastic"
)

func TestIgnoredVariables(t *testing.T) {
	const prefix = "ignoring "
	for _, tt := range []struct {
		name       string
		env        map[string]string
		secretFile string
		want       []string
	}{
		{name: "none", env: map[string]string{"RINGRUN_TLS": " ", "PATH": "/bin"}},
		{name: "as the options say", env: map[string]string{"RINGRUN_TLS": "Auto", "RINGRUN_CODEC": "half"}},
		{name: "read by the launcher", env: map[string]string{"RINGRUN_SECRET": "00", "RINGRUN_BIND": "10.0.0.1"}},
		{name: "of a worker", env: map[string]string{"RINGRUN_ID": "p0-1", "RINGRUN_TLS": "never"}},
		{name: "overridden", env: map[string]string{"RINGRUN_TLS": "never", "RINGRUN_CODEC": "nonsense", "RINGRUN_HOST": "a"}, want: []string{
			prefix + "RINGRUN_TLS in the environment: under ringrun only the option -tls sets this",
			prefix + "RINGRUN_CODEC in the environment: under ringrun only the option -codec sets this",
			prefix + "RINGRUN_HOST in the environment: it is for workers that ringrun does not start",
		}},
		{name: "another secret", env: map[string]string{"RINGRUN_SECRET": "00"}, secretFile: "secret", want: []string{
			prefix + "RINGRUN_SECRET in the environment: -secret-file takes its place",
		}},
	} {
		o := options{worker: elastic.Config{TLS: "auto", Codec: "half"}, secretFile: tt.secretFile}
		if got := o.ignoredVariables(func(name string) string { return tt.env[name] }); !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
