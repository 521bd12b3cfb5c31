package launcher

import (
	"regexp"
	"slices"
	"strings"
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
		{name: "read by the launcher", env: map[string]string{"RINGRUN_SECRET": "00", "RINGRUN_BIND": "10.0.0.1", "RINGRUN_HOST": "a"}},
		{name: "of a worker", env: map[string]string{"RINGRUN_ID": "p0-1", "RINGRUN_TLS": "never"}},
		{name: "overridden", env: map[string]string{"RINGRUN_TLS": "never", "RINGRUN_CODEC": "nonsense", "RINGRUN_DRAIN_FAILS": "1"}, want: []string{
			prefix + "RINGRUN_TLS in the environment: under ringrun only the option -tls sets this",
			prefix + "RINGRUN_CODEC in the environment: under ringrun only the option -codec sets this",
			prefix + "RINGRUN_DRAIN_FAILS in the environment: it is for workers that ringrun does not start",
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

func TestWorkersGetTheHostName(t *testing.T) {
	for _, tt := range []struct {
		env        map[string]string
		list, want []string
	}{
		{env: map[string]string{"RINGRUN_HOST": "lab"}, want: []string{"RINGRUN_HOST=lab"}},
		{env: map[string]string{"RINGRUN_HOST": " "}},
		{env: map[string]string{"RINGRUN_HOST": "lab", "RINGRUN_ID": "p0-1"}},
		{list: []string{"RINGRUN_HOST=lab"}, want: []string{"RINGRUN_HOST=lab"}},
	} {
		got, err := readEnv(tt.list, func(name string) (string, bool) {
			value, isSet := tt.env[name]
			return value, isSet
		})
		if err != nil || !slices.Equal(got, tt.want) {
			t.Errorf("%v and -env %q: got %q, %v; want %q", tt.env, tt.list, got, err, tt.want)
		}
	}
}

func TestRefusedVariablesNameOptionsThatExist(t *testing.T) {
	var flags []string
	for _, option := range Settings() {
		flags = append(flags, strings.Fields(option.Flag)...)
	}

	advice := regexp.MustCompile(`use -(\S+)$`)
	for _, s := range new(elastic.Config).Settings() {
		if s.Env == "" || s.Env == "RINGRUN_HOST" {
			continue
		}

		_, err := readEnv([]string{s.Env + "=1"}, func(string) (string, bool) { return "", false })
		if err == nil {
			t.Fatalf("-env %s is accepted", s.Env)
		}
		named := advice.FindStringSubmatch(err.Error())
		if (named == nil && s.Flag != "") || (named != nil && !slices.Contains(flags, named[1])) {
			t.Errorf("the option of %s is %q, but the error is: %v", s.Env, s.Flag, err)
		}
	}
}
