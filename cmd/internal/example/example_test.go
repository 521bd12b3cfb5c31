package example

import (
	"flag"
	"slices"
	"testing"
)

func TestHomeInPaths(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	var s Files
	f := flag.NewFlagSet("", flag.ContinueOnError)
	f.StringVar(&s.Save, "save", "", "a `FILE`")
	f.StringVar(&s.Load, "load", "", "a `FILE`")
	f.BoolVar(&s.Predict, "predict", false, "")
	text, label := f.String("text", "", "a `PATH`"), f.String("label", "", "a `COLUMN`")
	err := s.Parse(f, []string{"-save=~/a", "-load=~/b", "-text=~", "-label=~", "-predict", "~/c"}, "")
	got, want := append(s.Inputs, s.Save, s.Load, *text, *label), []string{home + "/c", home + "/a", home + "/b", home, "~"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
}
