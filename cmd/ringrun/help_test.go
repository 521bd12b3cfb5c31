package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/ringrun/ringrun/cmd/internal/cmdline"
	"github.com/ringrun/ringrun/cmd/internal/help"
	"github.com/ringrun/ringrun/membership/settings"
)

// TestHelpOverview checks that ringrun -h fits two screens of 24 lines, and agrees with the real options and commands.
func TestHelpOverview(t *testing.T) {
	text := helpOutput(t, "-h")
	if lines := strings.Count(text, "\n"); lines > 48 {
		t.Errorf("ringrun -h has %d lines:\n%s", lines, text)
	}
	for _, args := range []string{"help", "--help", "-n 2 -h"} {
		if got := helpOutput(t, args); got != text {
			t.Errorf("ringrun %s differs from ringrun -h:\n%s", args, got)
		}
	}

	root := newCommand()
	words := strings.Fields(strings.ReplaceAll(text, ",", ""))
	for _, name := range append(helpNames(root), "completion") {
		if !slices.Contains(words, name) {
			t.Errorf("ringrun -h does not name %s", name)
		}
	}

	options := cmdline.Page(root).Options
	for _, row := range regexp.MustCompile(`(?m)^  (.+?)  `).FindAllStringSubmatch(usual, -1) {
		isOption := slices.ContainsFunc(options, func(s settings.Setting) bool { return help.Flag(s) == row[1] })
		if !isOption && root.Command(row[1]) == nil {
			t.Errorf("ringrun -h lists %q, which is neither an option nor a command", row[1])
		}
	}
}

// TestHelpTopics checks that each option is in one topic and in ringrun help all, and that the topics name real pages.
func TestHelpTopics(t *testing.T) {
	root := newCommand()
	var topics string
	for _, name := range topicNames() {
		if root.Command(name) != nil {
			t.Errorf("the command %s hides the topic of that name", name)
		}
		if name != "all" {
			topics += helpOutput(t, "help "+name)
		}
	}

	all := helpOutput(t, "help all")
	for _, option := range cmdline.Page(root).Options {
		row := regexp.MustCompile(`(?m)^  ` + regexp.QuoteMeta(help.Flag(option)) + `\s`)
		if n := len(row.FindAllString(topics, -1)); n != 1 {
			t.Errorf("%s is in %d topics; does helpTopics have the heading %q?", help.Flag(option), n, option.Topic)
		}
		if !row.MatchString(all) {
			t.Errorf("ringrun help all lacks %s", help.Flag(option))
		}
	}
	for _, c := range root.VisibleCommands() {
		if !strings.Contains(all, helpOutput(t, "help "+c.Name)) {
			t.Errorf("ringrun help all lacks the help of %s", c.Name)
		}
	}

	for _, page := range regexp.MustCompile(`docs/\S+\.md`).FindAllString(topics, -1) {
		if _, err := os.Stat("../../" + page); err != nil {
			t.Error(err)
		}
	}
}

func TestHelpByName(t *testing.T) {
	parallel(t)
	s := newStage(t)
	for _, tt := range []struct {
		args   string
		status int
		want   string
	}{
		{"-h checkpoints", 0, `^  -checkpoint-keep N `},
		{"-h plan", 0, `^ringrun plan: `},
		{"help -- plan", 0, `^ringrun plan: `},
		{"help -h", 0, `^ringrun help: `},
		{"help trace", 0, `^ringrun trace: `},
		{"help -trace", 0, `^  -trace FILE `},
		{"help codec", 0, `^  -codec CODEC `},
		{"help --min_np", 0, `^  -min-n N `},
		{"help failure", 2, `no command, topic or option "failure"; did you mean failures\?`},
		{"help -frobnicate", 2, `no command, topic or option "-frobnicate"`},
		{"help --generate-shell-completion", 0, `^checkpoints$`},
		{"-checkpoint-k --generate-shell-completion", 0, `^--checkpoint-keep:`},
	} {
		s.ringrun(strings.Fields(tt.args)...).ends(tt.status, tt.want)
	}
}

// helpOutput returns what ringrun prints for the arguments, and checks the width of its lines.
func helpOutput(t *testing.T, args string) string {
	t.Helper()
	var out strings.Builder
	root := newCommand()
	root.Writer = &out
	if err := root.Run(t.Context(), strings.Fields("ringrun "+args)); err != nil {
		t.Fatalf("ringrun %s: %v", args, err)
	}

	for line := range strings.SplitSeq(out.String(), "\n") {
		if n := utf8.RuneCountInString(line); n > help.Width {
			t.Errorf("ringrun %s has a line of %d characters: %s", args, n, line)
		}
	}
	return out.String()
}
