package launcher

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
)

// What the command line says counts, also where the file says it in other words.
func TestCommandLineCountsMore(t *testing.T) {
	for _, tt := range []struct {
		file string
		args []string
		want string // hosts, with their workers, or an error
	}{
		{"hostfile: none", []string{"-H", "a:2"}, "a a"},
		{"hosts-from: none", []string{"-H", "a:2"}, "a a"},
		{"H: a:2", []string{"-H", "b"}, "b"},
		{"n: 3", []string{"-nproc-per-node", "2"}, "localhost localhost"},
		{"port: 4000\nmax-n: 9", []string{"-join", "127.0.0.1:1"}, "localhost"},
		{"H: [a, b]", []string{"-nproc-per-node", "2"}, "a a b b"},
		{"detach: true\naudit: x", []string{"-detach=false"}, "localhost"},
		{"H: a\nhostfile: none", nil, "-H and -hostfile cannot be used together"},
	} {
		o, err := readOptions(t, "program: true\n"+tt.file, tt.args...)
		var got []string
		for _, i := range o.place {
			got = append(got, o.hosts[i].Name)
		}
		if s := strings.Join(got, " "); err == nil && s != tt.want || err != nil && err.Error() != tt.want {
			t.Errorf("%q and %q: %s, %v; want %s", tt.file, tt.args, s, err, tt.want)
		}
	}
}

func TestConfigAsWritten(t *testing.T) {
	const clean = "n: 2\nsilence: 3s\nH: [a:2, b:2]\nmin-n: 2\nprogram: true\nargs: [-tag, 'a: b', \"null\", 010, 'é\u00a0']\n"
	want, err := readOptions(t, clean)
	if err != nil || want.n != 2 || want.worker.Silence != 3*time.Second || !slices.Equal(want.args, []string{"-tag", "a: b", "null", "010", "é\u00a0"}) {
		t.Fatalf("%+v, %v", want, err)
	}
	for name, text := range map[string]string{
		"Windows":      "\ufeff" + strings.ReplaceAll(clean, "\n", "\r\n"),
		"an old Mac":   strings.ReplaceAll(clean, "\n", "\r"),
		"odd spaces":   strings.ReplaceAll(clean, ": ", ":\u00a0") + "\u00a0\n",
		"other names":  strings.NewReplacer("n: 2\ns", "np: 02\ns", "3s", "3 seconds\ntransport: AUTO", "H:", "hosts:", "min-n", "min_n").Replace(clean),
		"other layout": strings.Replace(clean, "[a:2, b:2]", "\n- a:2 # fast\n- b:2", 1) + "---\n",
	} {
		if name == "odd spaces" { // not those that are quoted
			text = strings.Replace(text, "'a:\u00a0b'", "'a: b'", 1)
		}
		if got, err := readOptions(t, text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v; want %+v", name, got, err, want)
		}
	}
}

func TestConfigNothingIsDropped(t *testing.T) {
	for text, want := range map[string]string{
		"n: 1\n\nn: 2\n":                 "line 3: n is already set in line 1",
		"n: 1\nnp: 2\n":                  "line 2: n is already set in line 1",
		"codec:\n":                       `line 1: codec: "" stands for no value`,
		"args: [-tag, null, -lr, 0.1]\n": `line 1: args: "null" stands for no value`,
		"args: -epochs 3\n":              "line 1: program takes one value and args takes a list",
		"H: [a: 2]\n":                    "without a space after the colon",
		"cdec: half\n":                   `there is no option "cdec"; did you mean codec?`,
		"n: 1\n---\nn: 2\n":              "line 3 begins a second document",
		"program: M\xfcller\n":           "line 1 has bytes that are not text: save the file as UTF-8",
	} {
		if _, err := readOptions(t, text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v; want %s", text, err, want)
		}
	}
}

// readOptions returns what the command line and a settings file say together. The
// program is the file's unless there is one among args.
func readOptions(t *testing.T, file string, args ...string) (o options, err error) {
	t.Helper()
	c := command(new(options), func(_ context.Context, c *cli.Command, got *options) error {
		defer func() { o = *got }()
		return got.parse(c, args)
	})
	c.Commands = []*cli.Command{{Name: "status"}}
	args = cmdline.Respell(c, append([]string{"-config", checks.TempFile(t, file, 0o600)}, args...))
	err = c.Run(t.Context(), append([]string{"ringrun"}, args...))
	return o, err
}

// Options of mpirun and torchrun start as many workers as there.
func TestOtherLaunchersOptions(t *testing.T) {
	for args, want := range map[string]int{
		"-np 3 true": 3, "--nproc_per_node=3 true": 3, "-ppn 2 -host a,b:4 true": 4, "-ppn 2 -np 3 -hosts a,b true": 3, "-npernode 2 -H a:7 true": 2,
	} {
		if o, err := readOptions(t, "", strings.Fields(args)...); err != nil || o.n != want {
			t.Errorf("%s: %d workers, %v; want %d", args, o.n, err, want)
		}
	}
	for args, want := range map[string]string{
		"--nodes 2 true": "there is no option -nodes: use -H or -hostfile", "-ppn 0 true": "expected 1 to 16384", "-n 16385 true": "a run has at most 16384 workers",
		"-p 2222 true": "Port 2222", "--ssh-identity-file key true": "IdentityFile",
		"-machinefile /nonexistent true": "-hostfile /nonexistent: open", "statsu": "did you mean the command ringrun status?",
	} {
		if _, err := readOptions(t, "", strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v; want %s", args, err, want)
		}
	}
}

// An option of ours behind the program is the program's; if nothing else says how
// many workers there are, it may be misplaced.
func TestMisplacedOption(t *testing.T) {
	for args, want := range map[string]string{
		"true -n 4": "-n", "true x --nproc_per_node=4": "--nproc_per_node=4", "true -n4": "-n4", "true -H a,b": "-H",
		"true -lr 4 n": "", "-n 1 true -n 4": "", "-H localhost true -n 4": "", "true": "",
	} {
		o, err := readOptions(t, "", strings.Fields(args)...)
		if err != nil || o.misplaced != want {
			t.Errorf("%s: %q, %v; want %q", args, o.misplaced, err, want)
		}
	}
}

func TestProgramArgs(t *testing.T) {
	for _, tt := range []struct{ raw, parsed, want []string }{
		{nil, nil, nil},
		{[]string{"-n", "2", "p", "-x"}, []string{"p", "-x"}, []string{"p", "-x"}},
		{[]string{"-n", "2", "p", "--", "x"}, []string{"p", "x"}, []string{"p", "--", "x"}},
		{[]string{"-n", "2", "--", "p", "x"}, []string{"p", "x"}, []string{"p", "x"}},
		{[]string{"p", "--"}, []string{"p"}, []string{"p", "--"}},
		{[]string{"p", "a", "--", "x"}, []string{"p", "a", "--", "x"}, []string{"p", "a", "--", "x"}},
	} {
		if got := ProgramArgs(tt.parsed, tt.raw); !slices.Equal(got, tt.want) {
			t.Errorf("ProgramArgs(%q, %q) = %q, want %q", tt.parsed, tt.raw, got, tt.want)
		}
	}
}

func TestCheckpointFlags(t *testing.T) {
	for _, tt := range []struct {
		args string
		env  []string
		err  string
	}{
		{"", nil, ""},
		{"-checkpoint d", []string{"RINGRUN_CHECKPOINT_DIR=d", "RINGRUN_CHECKPOINT_EVERY=100", "RINGRUN_CHECKPOINT_KEEP=3"}, ""},
		{"-checkpoint /a/b -checkpoint-every 30s -checkpoint-keep 1", []string{"RINGRUN_CHECKPOINT_DIR=/a/b", "RINGRUN_CHECKPOINT_EVERY=30s", "RINGRUN_CHECKPOINT_KEEP=1"}, ""},
		{"-checkpoint d -checkpoint-anew", []string{"RINGRUN_CHECKPOINT_DIR=d", "RINGRUN_CHECKPOINT_EVERY=100", "RINGRUN_CHECKPOINT_KEEP=3", "RINGRUN_CHECKPOINT_ANEW=1"}, ""},
		{"-checkpoint-anew", nil, "-checkpoint, which is not given"},
		{"-checkpoint=", nil, "directory name is empty"},
		{"-checkpoint d -checkpoint-every soon", nil, `"soon" is neither`},
		{"-checkpoint d -checkpoint-every 0", nil, `"0" is neither`},
		{"-checkpoint d -checkpoint-keep 0", nil, "at least 1"},
		{"-checkpoint-keep 2", nil, "-checkpoint, which is not given"},
	} {
		o, err := readOptions(t, "program: true", strings.Fields(tt.args)...)
		env := slices.DeleteFunc(o.worker.Environ(), func(v string) bool { return !strings.HasPrefix(v, "RINGRUN_CHECKPOINT_") })
		switch {
		case tt.err == "" && (err != nil || !slices.Equal(env, tt.env)):
			t.Errorf("%s: %q, %v; want %q", tt.args, env, err, tt.env)
		case tt.err != "" && (err == nil || !strings.Contains(err.Error(), tt.err)):
			t.Errorf("%s: error %v, want one with %q", tt.args, err, tt.err)
		}
	}
}
