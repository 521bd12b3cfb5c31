package hosts

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestHostFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "hosts")
	read := func(text string) ([]Host, error) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return readHostFile(file)
	}
	got, err := read("# ours\na slots=4\n\n  me@b:2 # fast\nc\n[2001:db8::7] slots=3\n[2001:db8::8]:2")
	want := []Host{{Name: "a", Slots: 4}, {Name: "me@b", Slots: 2}, {Name: "c", Slots: 1},
		{Name: "2001:db8::7", Slots: 3}, {Name: "2001:db8::8", Slots: 2}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("read %v, %v; want %v", got, err, want)
	}
	for text, want := range map[string]string{
		"# nothing\n":                            "no host is named",
		"a\nb slots=x":                           `line 2: "b:x": "x" is not a number of slots`,
		"a:2 slots=3":                            `line 1: "a:2" and "3" both give a number of slots`,
		"a 2 3":                                  `line 1: "3": expected slots=N`,
		"a\n\nb gpu=1":                           `line 3: "gpu=1": expected slots=N`,
		"a slots=4 max_slots=2":                  `line 1: "a" has 4 slots, but max_slots=2`,
		"a slots=9000\na slots=9000":             `line 2: host a has more than 16384 slots`,
		"a slots=9223372036854775807\na slots=1": `line 1: host a has more than 16384 slots`,
		"-oProxyCommand=x\n":                     "line 1: \"-oProxyCommand=x\" is not a host name",
		"a\nM\xfcller\n":                         "line 2 has bytes that are not text",
	} {
		if got, err := read(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, %v; want an error with %q", text, got, err, want)
		}
	}
}

// A hostfile means the same in all that others write, and as any editor saves it.
func TestHostFileDialects(t *testing.T) {
	want := []Host{{Name: "n1", Slots: 2}, {Name: "n2", Slots: 3}}
	for name, text := range map[string]string{
		"ringrun":          "n1:2\nn2:3\n",
		"a list":           "n1:2, n2:3\n",
		"Open MPI":         "n1 slots=2 max_slots=4\nn2 slots = 3 max-slots=3\n",
		"Open MPI, adding": "n1 slots=1\nn2 slots=3\nn1 slots=1\n",
		"PBS, LSF":         "n1\nn1\nn2\nn2\nn2\n",
		"Grid Engine":      "n1 2 all.q@n1 UNDEFINED\nn2 3 all.q@n2 <NULL>\n",
		"with a mark":      "\xef\xbb\xbfn1:2\r\nn2:3\r\n",
		"of an old Mac":    "n1:2\rn2:3\r",
		"UTF-16":           "\xff\xfen\x001\x00:\x002\x00\r\x00\n\x00n\x002\x00:\x003\x00",
		"stray spaces":     "\u00a0n1\u00a0slots=2 \n\n \t\nn2\tslots=3\u200b",
	} {
		file := filepath.Join(t.TempDir(), "hosts")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := readHostFile(file); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v, %v; want %v", name, got, err, want)
		}
	}
	got, err := parseHostLines("n1 user=me slots=2")
	if err != nil || !reflect.DeepEqual(got, []Host{{Name: "me@n1", Slots: 2}}) {
		t.Errorf("with a user: %v, %v", got, err)
	}
}

// "node1,8" may mean eight slots, or node1 and node8.
func TestNumberIsNoHost(t *testing.T) {
	for text, want := range map[string]string{
		"node1,8": "node1:8", "host,slots\nnode1, 8": "node1:8", "node1,8.0": "node1:8", "a,2,b,4": "a:2",
	} {
		if got, err := parseHostLines(text); err == nil || !strings.Contains(err.Error(), "write "+want+" ") {
			t.Errorf("%q: %v, %v; want an error that offers %s", text, got, err, want)
		}
	}
}

// TestNumberAsHost checks that a number is a host, such as an alias of ssh, wherever it cannot be a column of slots.
func TestNumberAsHost(t *testing.T) {
	for text, want := range map[string]string{
		"8": "8:1", "8,9": "8:1 9:1", "8\n9": "8:1 9:1", "8 slots=2": "8:2", "8,a": "8:1 a:1", "a\n8": "a:1 8:1",
		"a:2,8": "a:2 8:1", "a,8,9": "a:1 8:1 9:1", "a,8:1": "a:1 8:1",
	} {
		hosts, err := parseHostLines(text)
		var got []string
		for _, h := range hosts {
			got = append(got, fmt.Sprintf("%s:%d", h.Name, h.Slots))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q: got %q, %v; want %s", text, got, err, want)
		}
	}
}

func TestIPv6WithoutBrackets(t *testing.T) {
	for line, want := range map[string]string{
		"fe80::1 slots=2":         "[fe80::1]",
		"fe80::1 2":               "[fe80::1]",
		"fe80::1":                 "[fe80::1]",
		"fe80::1 max_slots=4":     "[fe80::1]",
		"me@fe80::1%eth0 slots=2": "me@[fe80::1%eth0]",
		"a, 2001:db8::7 2":        "[2001:db8::7]",
	} {
		if _, err := parseHostLines(line); err == nil || !strings.Contains(err.Error(), "in brackets, as in "+want) {
			t.Errorf("%q: %v, want advice to write %s", line, err, want)
		}
	}
}

func FuzzExpandNodes(f *testing.F) {
	f.Add("n[1-3,07],login")
	f.Add("]],[")
	f.Fuzz(func(t *testing.T, list string) {
		if names, err := ExpandNodes(list); err == nil && (len(names) == 0 || len(names) > MaxNodes) {
			t.Errorf("%q: %d names", list, len(names))
		}
	})
}

func TestExpandNodes(t *testing.T) {
	for list, want := range map[string]string{
		"n1":                "n1",
		"n[1-3,07],login":   "n1 n2 n3 n07 login",
		"r[1-2]n[08-10]x":   "r1n08x r1n09x r1n10x r2n08x r2n09x r2n10x",
		"a,b[3]":            "a b3",
		"":                  "not a list of nodes: it is empty",
		"n[1-":              `not a list of nodes: no ] in "n[1-"`,
		"n[3-1]":            `not a list of nodes: "3-1" is not a range of numbers in "n[3-1]"`,
		"n[a]":              `not a list of nodes: "a" is not a range of numbers in "n[a]"`,
		"n[0-999999]":       `not a list of nodes: "0-999999" is not a range of numbers in "n[0-999999]"`,
		"n[0-999]x[0-9999]": "not a list of nodes: more than 131072",
	} {
		got, err := ExpandNodes(list)
		text := strings.Join(got, " ")
		if err != nil {
			text = err.Error()
		}
		if text != want {
			t.Errorf("%q: %s; want %s", list, text, want)
		}
	}
	if got, err := expandCounts("4(x2),1"); err != nil || !reflect.DeepEqual(got, []int{4, 4, 1}) {
		t.Errorf("4(x2),1: %v, %v", got, err)
	}
	for _, s := range []string{"", "x", "0", "2(x", "2(x0)", "2(x999999999)"} {
		if got, err := expandCounts(s); err == nil {
			t.Errorf("%q: %v, want an error", s, got)
		}
	}
}
