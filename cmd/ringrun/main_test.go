package main

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/internal/help"
	"github.com/ringrun/ringrun/cmd/internal/reference"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/launcher"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/model"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/preflight"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/safetensors"
	"github.com/ringrun/ringrun/membership/settings"
)

// A command takes its own options, and refuses those of a launcher, which would
// change nothing there.
func TestCommandsHaveTheirOwnOptions(t *testing.T) {
	for _, args := range [][]string{
		{"status", "-codec", "half"}, {"chaos", "-checkpoint", "saved", "prog"}, {"drain", "-n", "2", "p0"}, {"plan", "-join", "127.0.0.1:1"},
	} {
		err := newCommand().Run(t.Context(), append([]string{"ringrun"}, args...))
		if want := "not defined: " + args[1]; err == nil || !errors.As(err, new(console.UsageError)) || !strings.Contains(err.Error(), want) {
			t.Errorf("ringrun %s: %v; want a mistake of the user: %s", strings.Join(args, " "), err, want)
		}
	}
}

// The manual page has the sections that people look for, and every option of every
// command.
func TestManualSections(t *testing.T) {
	all := newCommand()
	text := manualText(cmdline.Page(all))
	for _, section := range []string{"OPTIONS", "EXIT STATUS", "ENVIRONMENT", "FILES", "SEE ALSO"} {
		if !strings.Contains(text, "\n# "+section+"\n") {
			t.Errorf("no section %s", section)
		}
	}
	for _, c := range all.Commands {
		_, own, _ := strings.Cut(text, "\n## ringrun "+c.Name+"\n")
		own, _, _ = strings.Cut(own, "\n#")
		for _, f := range c.Flags {
			if !c.Hidden && !strings.Contains(own, "**-"+f.Names()[0]+"**") {
				t.Errorf("ringrun %s has an option -%s, of which the page says nothing", c.Name, f.Names()[0])
			}
		}
	}
}

func TestConfigFile(t *testing.T) {
	parallel(t)
	s := newStage(t)
	file := filepath.Join(s.dir, "run.yaml")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("n: 2\nH: [localhost:3]\nsilence: 3s\nprogram: " + workerProg(t) + "\nargs: [-env]\n")
	s.ringrun("-config", file).ends(0, `^\[1\] RINGRUN_SILENCE=3s$`)
	text := s.ringrun("-config", file, "-n", "1", "-silence", "2s").ends(0, `^\[0\] RINGRUN_SILENCE=2s$`)
	if strings.Contains(text, "[1]") {
		t.Errorf("the command line counts less than the file:\n%s", text)
	}
	for text, want := range map[string]string{
		"n: 2\nspeed: 3\n": `line 2: there is no option "speed"`,
		"n: two\n":         `line 1: n: .*"two"`,
		"- n\n":            `expected lines of the form option: value`,
		"n: {a: 1}\n":      `line 1: n: expected a value or a list`,
		"n: [\n":           `yaml: line`,
		"config: x\n":      `there is no option "config"`,
		"n: 1\n":           `^ringrun: no PROG`,
	} {
		write(text)
		s.ringrun("-config", file).ends(2, want)
	}
	s.ringrun("-config", filepath.Join(s.dir, "none")).ends(2, `-config: open .*none: no such file`)
}

func TestManual(t *testing.T) {
	parallel(t)
	s := newStage(t)
	page := s.ringrun("man").ends(0)
	for _, f := range newCommand().Flags {
		if name := f.Names()[0]; !strings.Contains(page, `\fB-`+name+`\fP`) {
			t.Errorf("option -%s is not in the manual", name)
		}
	}
	if !strings.HasPrefix(page, ".nh\n.TH RINGRUN 1") || !strings.Contains(page, "ringrun -n 4 ./cmd/mnist") {
		t.Errorf("no manual page:\n%.300s", page)
	}
	for _, shell := range []string{"bash", "zsh", "fish", "pwsh"} {
		s.ringrun("completion", shell).ends(0, `generate-shell-completion`)
	}
}

func TestReference(t *testing.T) {
	all := newCommand()
	all.Writer = io.Discard
	if err := all.Run(t.Context(), []string{"ringrun", "-h"}); err != nil { // adds the command completion
		t.Fatal(err)
	}
	page := cmdline.Page(all)
	reference.CheckWidth(t, page)

	public := slices.DeleteFunc(launcher.Settings(), func(s settings.Setting) bool { return s.Internal || s.Env == "" })
	var variables []string
	for _, s := range public {
		variables = append(variables, s.Env)
	}
	reference.CheckNames(t, page, variables...)
	reference.Check(t, "reference/commands.md", "with options", variablesOfOptions(t, public))
	reference.Check(t, "reference/commands.md", "without options", variablesWithoutOptions(public))
	reference.Check(t, "run/stopping.md", "status", strings.ReplaceAll(help.Wrap("", "", launcher.ExitStatus), "-min-n", "`-min-n`"))
}

// Every command explains itself in the manner of ringrun, by each way to ask.
func TestHelp(t *testing.T) {
	parallel(t)
	s := newStage(t)
	for _, args := range []string{"chaos -h", "chaos --help", "help chaos"} {
		s.ringrun(strings.Fields(args)...).ends(0, `^  ringrun chaos \[options\] PROG`, `^Faults:$`, `^  -script FILE +read the faults`, `^The exit status is 0 on success`)
	}
	for _, args := range []string{"help exit", "help all", "man"} {
		if text := s.ringrun(strings.Fields(args)...).ends(0); !strings.Contains(strings.Join(strings.Fields(text), " "), launcher.ExitStatus) {
			t.Errorf("ringrun %s does not explain the exit status:\n%s", args, text)
		}
	}
}

// variablesOfOptions lists the variables that have an option. It checks the manual's rule for their names.
func variablesOfOptions(t *testing.T, public settings.Table) string {
	var names []string
	for _, s := range public {
		flag, _, _ := strings.Cut(s.Flag, " ")
		if flag == "" {
			continue
		}
		if want := "RINGRUN_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_")); s.Env != want && s.Env != "RINGRUN_CHECKPOINT_DIR" {
			t.Errorf("the variable of -%s is %s, want %s", flag, s.Env, want)
		}
		names = append(names, inlineCode(s.Env))
	}
	slices.Sort(names)
	return "\n" + help.Wrap("", "", strings.Join(names, ", "))
}

// variablesWithoutOptions returns a table of the variables that no help shows, with their fields of elastic.Config.
func variablesWithoutOptions(public settings.Table) string {
	var config elastic.Config
	fields := map[string]string{}
	for _, s := range config.Settings() {
		fields[s.Env] = fieldAt(reflect.ValueOf(&config).Elem(), reflect.ValueOf(s.At))
	}

	text := "\n| variable, field | meaning |\n|---|---|\n"
	for _, s := range public {
		if s.Flag != "" {
			continue
		}
		names := inlineCode(s.Env)
		if field := fields[s.Env]; field != "" {
			names += ", " + inlineCode(field)
		}
		text += fmt.Sprintf("| %s | %s |\n", names, help.Meaning(s, inlineCode))
	}
	return text
}

func inlineCode(text string) string { return "`" + text + "`" }

// fieldAt returns the name of the field to which at points.
func fieldAt(of, at reflect.Value) string {
	for i := range of.NumField() {
		f := of.Type().Field(i)
		switch {
		case !f.IsExported():
		case of.Field(i).Addr().Pointer() == at.Pointer() && f.Type.Kind() == at.Type().Elem().Kind():
			return f.Name
		case f.Type.Kind() == reflect.Struct:
			if name := fieldAt(of.Field(i), at); name != "" {
				return f.Name + "." + name
			}
		}
	}
	return ""
}

func TestModel(t *testing.T) {
	parallel(t)
	s, dir := newStage(t), t.TempDir()
	path := filepath.Join(dir, "m.safetensors")
	if err := safetensors.WriteFile(path, map[string]string{"steps": "5"}, safetensors.Of("w", []float32{1, -2}, 2, 1)); err != nil {
		t.Fatal(err)
	}
	s.ringrun("model", path).ends(0, `^  steps  5$`, `^w +f32 +\[2 1\] +-2 +1 *$`)
	s.ringrun("model", path, path).ends(0, `m\.safetensors has the same 1 tensor as `)
	var r model.Report
	if err := json.Unmarshal([]byte(s.ringrun("model", "-json", path).ends(0)), &r); err != nil || r.Parameters != 2 || r.Tensors[0].Range.Least != -2 {
		t.Errorf("%+v, error %v", r, err)
	}
	text := filepath.Join(dir, "text")
	if err := os.WriteFile(text, []byte("no model at all"), 0o600); err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{
		"model": `no FILE`, "model " + text: `text: this is not a safetensors file`, "model " + filepath.Dir(dir): `is a directory`, "model " + path + " " + dir + "/none": `none: no such file`,
	} {
		status := 1
		if args == "model" {
			status = 2
		}
		s.ringrun(strings.Fields(args)...).ends(status, want)
	}
}

func TestPlan(t *testing.T) {
	parallel(t)
	s := newStage(t)
	svg := filepath.Join(t.TempDir(), "plan.svg")
	s.ringrun("plan", "-n", "64", "-params", "25M", "-batch", "32", "-compute", "180ms", "-bandwidth", "1Gbit", "-latency", "100us", "-plot", svg).ends(0,
		`^64 peers, 1 on each host; 25 M parameters of 4 bytes, codec raw; 180ms of computation in a step of 32 samples; links of 118 MB/s and 100µs$`,
		`^ +1 +180ms +0s +0s +0s +1\.00 +█{10} +1\.0 +178 *$`, `^ +64 +1\.\d+s `, `^limited by bandwidth: 197 MB leave each host`,
		`^  -codec int8 +0\.\d\d → 0\.\d\d, 3\.\d+ times as fast  \(gradients are rounded`)
	text, err := os.ReadFile(svg)
	if err != nil || strings.Count(string(text), "<circle") != 7 {
		t.Errorf("%v\n%s", err, text)
	}
	for d := xml.NewDecoder(strings.NewReader(string(text))); err == nil; {
		if _, err = d.Token(); err != nil && !errors.Is(err, io.EOF) {
			t.Error(err)
		}
	}
	var f preflight.Forecast
	if err := json.Unmarshal([]byte(s.ringrun("plan", "-n", "3", "-slots", "3", "-params", "1M", "-compute", "1s", "-json").ends(0)), &f); err != nil {
		t.Fatal(err)
	}
	if n := len(f.Table); n != 3 || f.Table[2].Algorithm != "shared" || f.Table[2].Efficiency < 0.9 {
		t.Errorf("on one host: %+v", f.Table)
	}
	s.ringrun("plan", "-n", "4", "-params", "16M", "-rows", "10k", "-compute", "3ms", "-bandwidth", "1Gbit").ends(0,
		`, which touches 10000 of 1000000 rows of 16; `, `^ +4 +2\d\.\dms `, `^limited by the rows: .*; 1 bucket, by rows$`)
	layers := filepath.Join(t.TempDir(), "layers")
	if err := os.WriteFile(layers, []byte("block 7M 1MB 14ms x12"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.ringrun("plan", "-n", "2", "-stages", layers, "-bandwidth", "1Gbit").ends(0, `^1 +block\.7 to block\.12 +1 `, `^ 1 ·+░+█`, `^Cut the model: `)
	for args, want := range map[string]string{
		"plan -stages x -params 1M": `-params cannot be used with -stages`, "plan -stages 2": `-stages takes a file`, "plan -micro 4": `need -stages`,
		"plan -params 1M -tables 1M": `-tables and -row-length need -rows`, "plan -params 1M -compute 1s -n 1 -rows 1M": `1000000 touched rows, but`,
		"plan": `-params is missing`, "plan -params 1M": `-compute is missing`, "plan -params 1M -compute 1s": `-bandwidth is missing`,
		"plan -params x": `"x" is not a number such as 25M`, "plan -params 1M -compute 1s -bandwidth 3": `"3": bits or bytes`,
		"plan -params 1M -compute 1s -bandwidth 1Gbit -codec zstd": `codec "zstd"`, "plan -batch-policy x": `expected constant, scale`,
		"plan -plot x.png": `must end in \.svg`, "plan -params 1M -bucket 0": `-bucket 0: must be`, "plan -params 1M -compute 1s -bandwidth 1Gbit -n 0": `-n 0: expected at least 1`,
	} {
		s.ringrun(strings.Fields(args)...).ends(2, want)
	}
}

// A run that goes on tells what plan needs.
func TestPlanFromARun(t *testing.T) {
	parallel(t)
	s := newStage(t)
	const atLeast20ms = `(?:(?:[2-9]\d|\d{3,})(?:\.\d+)?ms|[1-9]\d*(?:\.\d+)?s)`
	l := s.ringrun("-n", "2", "-transport", "tcp", trainerProg(t), "-pause", "20ms")
	l.pid(1)
	addr := l.until(1, `-join (\S+) `)[0][1]
	defer func() {
		l.signal(syscall.SIGTERM)
		<-l.done
	}()

	plan := s.ringrun("plan", "-from", addr, "-n", "4")
	if strings.Contains(plan.wait(), "too busy to measure it") { // the other tests have taken the processors
		plan.ends(2, `^ringrun: -bandwidth is missing`)
		s.ringrun("plan", "-from", addr, "-n", "4", "-bandwidth", "1Gbit").ends(0, `^the run of 2 peers takes `+atLeast20ms)
		return
	}
	plan.ends(0, `^4 peers, 1 on each host; .*codec raw; `+atLeast20ms+` of computation in a step; links of `,
		`^the run of 2 peers takes `+atLeast20ms+` a step \(\d+ steps seen\); the prediction is `)
}
