// Package input parses what people write: text files ([Reader], [ReadFile], [Lines]), and sizes, rates,
// counts and durations in their usual spellings ([Size], [Rate], [Count], [Duration]). Ambiguous input is
// rejected with an error that shows how to write each meaning.
//
// This package serves ringrun itself. Training programs do not need to import it.
package input

import (
	"fmt"
	"iter"
	"os"
	"os/user"
	"strings"
	"unicode"
)

// Path replaces a leading ~ or ~user by the home folder, as shells do except in -flag=~/x and in files. If that
// folder is not known the error says so, lest a folder called ~ be made.
func Path(s string) (string, error) {
	rest, is := strings.CutPrefix(s, "~")
	if !is {
		return s, nil
	}
	name := rest[:strings.IndexAny(rest+"/", "/"+string(os.PathSeparator))]
	if name == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return "", fmt.Errorf("%s: %w: write the whole path", s, err)
		}
		return home + rest, nil
	}
	if u, err := user.Lookup(name); err == nil {
		return u.HomeDir + rest[len(name):], nil
	}
	return s, nil // a name that begins with ~
}

// Lines yields the words of each line that has any, with its number. All after a #
// is a comment.
func Lines(text string) iter.Seq2[int, []string] {
	return func(yield func(int, []string) bool) {
		n := 0
		for line := range strings.Lines(text) {
			n++
			line, _, _ = strings.Cut(line, "#")
			if words := Words(line); len(words) > 0 && !yield(n, words) {
				return
			}
		}
	}
}

// Words splits s at spaces, including invisible ones.
func Words(s string) []string { return strings.FieldsFunc(s, isSpace) }

// List splits a comma-separated list, and trims each entry.
func List(s string) []string {
	entries := strings.Split(s, ",")
	for i, e := range entries {
		entries[i] = Trim(e)
	}
	return entries
}

// Word removes all spaces and line breaks, to restore a word that a mail or chat program wrapped.
func Word(s string) string {
	return strings.Map(func(r rune) rune {
		if isSpace(r) {
			return -1
		}
		return r
	}, s)
}

// Trim removes leading and trailing spaces, including invisible ones.
func Trim(s string) string { return strings.TrimFunc(s, isSpace) }

// isSpace also matches zero-width spaces, as pasted from web pages and chats, and the byte-order
// marks in concatenated files.
func isSpace(r rune) bool {
	return unicode.IsSpace(r) || r == '\u200b' || r == '\u2060' || r == '\ufeff'
}
