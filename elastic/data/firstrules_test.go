package data

import (
	"strings"
	"testing"
)

// patients has 3 inputs by the first rules, and 2 by today's, which leave out the id.
const patients = "id,age,mass,label\n8421,50,70,a\n97,61,82,b\n5012,43,66,a\n733,38,91,b\n64,55,77,a\n2900,70,59,b\n"

func openPatients(t *testing.T, o Options) *Set {
	t.Helper()
	s, err := open(t, "patients.csv", patients, o)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRulesCanBeChosen(t *testing.T) {
	if s := openPatients(t, Options{}); s.Width() != 2 {
		t.Errorf("by default: %v", s)
	}

	t.Setenv("RINGRUN_TABLE_RULES", "1")
	first := openPatients(t, Options{})
	if first.Width() != 3 {
		t.Errorf("with -table-rules 1: %v", first)
	}
	if s := openPatients(t, Options{Rules: 2}); s.Width() != 2 {
		t.Errorf("with Options.Rules 2: %v", s)
	}

	t.Setenv("RINGRUN_TABLE_RULES", "")
	if s := openPatients(t, Options{Like: first}); s.Width() != 3 {
		t.Errorf("like a set of the first rules: %v", s)
	}

	t.Setenv("RINGRUN_TABLE_RULES", "old")
	if _, err := open(t, "table", patients, Options{}); err == nil || !strings.Contains(err.Error(), "expected 1 or 2") {
		t.Errorf("with an unknown value: %v", err)
	}
}
