package settings

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// A trainer is what somebody could set.
type trainer struct {
	steps   int
	seed    uint64
	rate    float64
	pause   time.Duration
	solver  string
	save    string
	verbose bool
	files   []string
}

func (t *trainer) settings() Table {
	return About("Training", Table{
		{At: &t.steps, Flag: "steps n", Env: "STEPS", Default: "10", Min: "1", Max: "99"},
		{At: &t.seed, Env: "SEED"},
		{At: &t.rate, Flag: "rate", Env: "RATE", Min: "0"},
		{At: &t.pause, Flag: "pause", Env: "PAUSE", Default: "20ms", Min: "10ms"},
		{At: &t.solver, Flag: "solver", Env: "SOLVER", Default: "sgd", Words: []string{"sgd", "adam"}},
		{At: &t.save, Flag: "save", Env: "SAVE", Read: func(s string) (string, error) {
			if s == "/" {
				return "", errors.New("is the root of all files")
			}
			return s, nil
		}},
		{At: &t.verbose, Flag: "verbose", Env: "VERBOSE"},
		{At: &t.files, Flag: "file"},
	})
}

func lookup(env ...string) func(string) string {
	return func(name string) string {
		for _, v := range env {
			if value, ok := strings.CutPrefix(v, name+"="); ok {
				return value
			}
		}
		return ""
	}
}

// What one process writes into the environment another one reads.
func TestEnviron(t *testing.T) {
	env := []string{"STEPS=3", "SEED=18446744073709551615", "RATE=0.5", "PAUSE=1m30s", "SOLVER=adam", "SAVE= a b ", "VERBOSE=1"}
	var a trainer
	if set, err := a.settings().ReadEnv(lookup(env...)); !set || err != nil {
		t.Fatalf("%v, %v", set, err)
	}
	if got := a.settings().Environ(); !slices.Equal(got, env) {
		t.Errorf("%q, want %q", got, env)
	}
	if err := a.settings().Check(); err != nil {
		t.Error(err)
	}
	if set, err := new(trainer).settings().ReadEnv(lookup("STEPS= \r")); set || err != nil {
		t.Errorf("nothing is set: %v, %v", set, err)
	}
	var none trainer
	if _, err := none.settings().ReadEnv(lookup("PAUSE=0s")); err != nil || none.pause != 0 {
		t.Errorf("no time stands for the default: %v, %v", none.pause, err)
	}
}

func TestDefaults(t *testing.T) {
	a := trainer{solver: "adam"}
	if a.settings().Defaults(); a.steps != 10 || a.solver != "adam" {
		t.Errorf("%+v", a)
	}
}

// A path may come from a variable or from the program.
func TestHomeInPaths(t *testing.T) {
	t.Setenv("HOME", "/home/a")
	read, given := "", "~/given"
	table := Table{{At: &read, Env: "READ", Path: true}, {At: &given, Env: "GIVEN", Path: true}}
	_, err := table.ReadEnv(lookup("READ=~/read"))
	if table.Defaults(); err != nil || read != "/home/a/read" || given != "/home/a/given" {
		t.Errorf("%s and %s, %v", read, given, err)
	}
	t.Setenv("HOME", "")
	given = "~/given"
	if table.Defaults(); table.Check() == nil {
		t.Errorf("without a home folder: %s, and no error", given)
	}
}

func TestYesAndNo(t *testing.T) {
	for text, want := range map[string]bool{"1": true, "True": true, "yes": true, "ON": true, "0": false, "false": false, "No": false, "off": false} {
		got := !want
		if err := (Setting{At: &got}).Set(text); err != nil || got != want {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}
}

// An error names the setting, the value and what is wanted.
func TestMistakes(t *testing.T) {
	for env, want := range map[string]string{
		"STEPS=0": `STEPS is "0", expected 1 to 99`, "STEPS=x": `STEPS is "x", which is not a whole number`, "SEED=-1": `SEED is "-1", which is not a whole number of 0 or more`,
		"PAUSE=5ms": `PAUSE is "5ms", expected at least 10ms`, "PAUSE=90": `PAUSE is "90", which has no unit: write 90s for seconds or 90m for minutes`,
		"SOLVER=lamb": `SOLVER is "lamb", expected sgd, adam`, "VERBOSE=maybe": `VERBOSE is "maybe", expected true or false`, "SAVE=/": `SAVE is the root of all files`,
	} {
		if _, err := new(trainer).settings().ReadEnv(lookup(env)); err == nil || err.Error() != want {
			t.Errorf("%s: %v; want %s", env, err, want)
		}
	}
	a := trainer{steps: 100}
	if err, want := a.settings().Check(), `steps is "100", expected 1 to 99`; err == nil || err.Error() != want {
		t.Errorf("%v; want %s", err, want)
	}
}

// A secret leaves the environment, also if another variable is wrong, and is still known later.
func TestTakeEnv(t *testing.T) {
	var steps int
	var key string
	table := Table{{At: &steps, Env: "TEST_STEPS"}, {At: &key, Env: "TEST_KEY", Secret: true}}
	take := func(want string) {
		t.Helper()
		key = ""
		if _, err := table.TakeEnv(); err != nil || key != want || steps != 3 {
			t.Errorf("key %q, %d steps, %v; want %q and 3", key, steps, err, want)
		}
		if _, set := os.LookupEnv("TEST_KEY"); set || os.Getenv("TEST_STEPS") != "3" {
			t.Error("want the key, and nothing else, removed from the environment")
		}
	}
	t.Setenv("TEST_KEY", "first")
	t.Setenv("TEST_STEPS", "x")
	if _, err := table.TakeEnv(); err == nil || os.Getenv("TEST_KEY") != "" {
		t.Errorf("with a mistake: %v, and the key is %q", err, os.Getenv("TEST_KEY"))
	}
	t.Setenv("TEST_STEPS", "3")
	take("first")
	for _, anew := range []string{"second", ""} {
		t.Setenv("TEST_KEY", anew)
		take(anew)
		take(anew)
	}
}

func TestSecretInNoError(t *testing.T) {
	for reason, want := range map[error]string{
		errors.New("expected a server"):    "KEY is not valid, expected a server",
		errors.New("want a server"):        "KEY is not valid, want a server",
		errors.New("has no server"):        "KEY has no server",
		errors.New("alice:hunter2 is bad"): "KEY is not valid",
		fmt.Errorf("%q is bad", "hunter2"): "KEY is not valid",
	} {
		key := "alice:hunter2"
		table := Table{{At: &key, Env: "KEY", Secret: true, Read: func(string) (string, error) { return "", reason }}}
		_, err := table.ReadEnv(lookup("KEY=" + key))
		for _, err := range []error{err, table.Check()} {
			if err == nil || err.Error() != want {
				t.Errorf("%v: got %v, want %s", reason, err, want)
			}
		}
	}
}
