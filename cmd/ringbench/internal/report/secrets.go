package report

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// envOption matches the options of ringrun that set a variable, with the variable if it is in the same word.
	envOption = regexp.MustCompile(`^--?(?:env|x)(=|$)`)
	plainWord = regexp.MustCompile(`^[\w@%+=:,./…-]+$`)
	password  = regexp.MustCompile(`:[^:@,\s]+@`)
)

// CommandLine returns the command of a study as a page shows it, since pages are passed on. It lacks the values of
// variables, and passwords such as that of -turn.
func CommandLine(args []string) string {
	words := slices.Clone(args)
	for i, word := range args {
		option := envOption.FindString(word)
		switch {
		case strings.HasSuffix(option, "="):
			words[i] = option + withoutValue(word[len(option):])
		case option != "" && i+1 < len(args):
			words[i+1] = withoutValue(args[i+1])
		}
	}
	return password.ReplaceAllString(shellLine(words), ":…@")
}

// shellLine returns the command that starts ringrun with these arguments, as it is typed into a shell.
func shellLine(args []string) string {
	line := "ringrun"
	for _, word := range args {
		if !plainWord.MatchString(word) {
			word = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
		line += " " + word
	}
	return line
}

func withoutValue(variable string) string {
	if name, _, hasValue := strings.Cut(variable, "="); hasValue {
		return name + "=…"
	}
	return variable
}
