package console

import (
	"fmt"
	"testing"
)

func TestFew(t *testing.T) {
	every := func(from, to, step int) (names []string) {
		for i := from; i < to; i += step {
			names = append(names, fmt.Sprint("p", i))
		}
		return names
	}
	for _, tt := range []struct {
		names []string
		want  string
	}{
		{nil, ""},
		{[]string{"p1", "p2"}, "p1, p2"},
		{every(36, 64, 1), "p36-p63"},
		{append(every(1, 4, 1), every(7, 9, 1)...), "p1-p3, p7, p8"},
		{every(0, 16, 2), "p0, p2, p4, p6, p8, p10, p12, p14"},
		{every(0, 18, 2), "p0, p2, p4 and 6 others"},
		{append(every(0, 4, 1), every(5, 25, 2)...), "p0-p3, p5, p7 and 8 others"},
		{[]string{"p1-01", "p1-02", "p1-03"}, "p1-01, p1-02, p1-03"}, // whole IDs
	} {
		if got := Few(tt.names); got != tt.want {
			t.Errorf("%q are listed as %q, want %q", tt.names, got, tt.want)
		}
	}
	if got := Workers([]int{3}) + "; " + Workers([]int{36, 37, 38, 40}); got != "worker 3; workers 36-38, 40" {
		t.Errorf("got %q", got)
	}
}

func TestWithoutTickets(t *testing.T) {
	const line = "eyJyIjoicnVuIiwiYSI6WyIxOTIuMC4y"
	for text, want := range map[string]string{
		"open ringrun\u2011ticket\u2011" + line + "\n> " + line + ": no such file": "open ringrun-ticket-…: no such file",
		"ask for a new one (ringrun ticket), or ringrun ticket -owner":             "ask for a new one (ringrun ticket), or ringrun ticket -owner",
	} {
		if got := withoutTickets(text); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
}
