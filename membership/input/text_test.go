package input

import (
	"fmt"
	"io"
	"os"
	"os/user"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	utf "golang.org/x/text/encoding/unicode"
)

// saved is a text as editors save it.
func saved(t testing.TB, text string) map[string]string {
	t.Helper()
	all := map[string]string{"plain": text, "with a mark": "\ufeff" + text}
	for name, e := range map[string]interface{ String(string) (string, error) }{
		"UTF-16, little endian": utf.UTF16(utf.LittleEndian, utf.UseBOM).NewEncoder(),
		"UTF-16, big endian":    utf.UTF16(utf.BigEndian, utf.UseBOM).NewEncoder(),
	} {
		s, err := e.String(text)
		if err != nil {
			t.Fatal(err)
		}
		all[name] = s
	}
	return all
}

func TestReader(t *testing.T) {
	const want = "a: ä\n\nb\n"
	for _, end := range []string{"\n", "\r\n", "\r"} {
		for name, s := range saved(t, strings.ReplaceAll(want, "\n", end)) {
			for _, r := range []io.Reader{strings.NewReader(s), iotest.OneByteReader(strings.NewReader(s))} {
				if got, err := io.ReadAll(Reader(r)); string(got) != want || err != nil {
					t.Errorf("%s, lines end with %q: %q, %v", name, end, got, err)
				}
			}
		}
	}
	for _, s := range []string{"", "a", "\n", "ab"} {
		if got, err := io.ReadAll(Reader(strings.NewReader(s))); string(got) != s || err != nil {
			t.Errorf("%q: %q, %v", s, got, err)
		}
	}
	long := strings.Repeat("x", 10000) + "\r\n"
	if got, err := io.ReadAll(Reader(strings.NewReader(strings.Repeat(long, 9)))); string(got) != strings.Repeat(long[:10000]+"\n", 9) || err != nil {
		t.Errorf("long lines: %d bytes, %v", len(got), err)
	}
}

func TestReadFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "text")
	write := func(s string) {
		t.Helper()
		if err := os.WriteFile(name, []byte(s), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("a # Müller \ufffd\r\nb\r\n")
	if text, err := ReadFile(name); text != "a # Müller \ufffd\nb\n" || err != nil {
		t.Errorf("%q, %v", text, err)
	}
	write("a\nb\x00\n")
	if _, err := ReadFile(name); err == nil || !strings.Contains(err.Error(), "line 2 has bytes that are not text: save the file as UTF-8") {
		t.Errorf("a file that is no text: %v", err)
	}
	if _, err := ReadText(endless{}); err == nil || !strings.Contains(err.Error(), "more than 16 MB") {
		t.Errorf("a file without end: %v", err)
	}
}

type endless struct{}

func (endless) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = 'a'
	}
	return len(b), nil
}

func TestLines(t *testing.T) {
	got := map[int][]string{}
	for n, words := range Lines("\ufeffa\u00a0b \u200b# c\n# d\n\n \t\u3000e\n") {
		got[n] = words
	}
	if want := map[int][]string{1: {"a", "b"}, 4: {"e"}}; !reflect.DeepEqual(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
	if got := Word(" ab\r\n\u200bcd "); got != "abcd" {
		t.Errorf("%q", got)
	}
	if got := List("a, b ,\u00a0c,"); !reflect.DeepEqual(got, []string{"a", "b", "c", ""}) {
		t.Errorf("%q", got)
	}
}

func FuzzReader(f *testing.F) {
	for _, s := range saved(f, "a\r\nb\rc\n") {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		whole, err := io.ReadAll(Reader(strings.NewReader(string(b))))
		slow, err2 := io.ReadAll(Reader(iotest.OneByteReader(strings.NewReader(string(b)))))
		if string(whole) != string(slow) || (err == nil) != (err2 == nil) {
			t.Errorf("%q at once: %q, %v; byte by byte: %q, %v", b, whole, err, slow, err2)
		}
		if strings.Contains(string(whole), "\r") {
			t.Errorf("%q: %q", b, whole)
		}
	})
}

func TestCheckNamesTheLine(t *testing.T) {
	long := strings.Repeat("größer als ein Puffer €\n", 10_000)
	for _, tt := range []struct {
		encoding, text string
		line           int // 0: it is text
	}{
		{"", "", 0},
		{"", long, 0},
		{"", long + "M\xfcller\n", 10_001},
		{"", "a\nb\ncut off: \xe2\x82", 3},
		{"", "a\x00\n\x00b\x00", 1}, // UTF-16 without a mark
		{"utf-16le", "a\x00\n\x00b\x00", 0},
		{"utf-8", "a \ufffd\n\xff", 2},
		{"shift_jis", "a\n\x82\xa0\n\x82\x20\n", 3},
	} {
		for _, r := range []io.Reader{strings.NewReader(tt.text), iotest.OneByteReader(strings.NewReader(tt.text))} {
			text, err := Decode(r, tt.encoding)
			if err != nil {
				t.Fatal(err)
			}
			err = Check(text)
			if (err == nil) != (tt.line == 0) || (err != nil && !strings.HasPrefix(err.Error(), fmt.Sprintf("line %d has", tt.line))) {
				t.Errorf("%.40q in %q: %v, want line %d", tt.text, tt.encoding, err, tt.line)
			}
		}
	}
}

func TestDecode(t *testing.T) {
	for _, tt := range []struct{ encoding, text, want string }{
		{"Latin1", "gr\xf6\xdfe \x80", "größe €"},
		{"koi8-r", "\xed\xc1\xcd\xc1", "Мама"},
		{"cp850", "gr\x94\xe1e", "größe"},
		{"windows-1252", "\ufeffgröße", "größe"}, // a byte-order mark knows better
	} {
		r, err := Decode(strings.NewReader(tt.text), tt.encoding)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ReadText(r); got != tt.want || err != nil {
			t.Errorf("%q in %s: %q, %v; want %q", tt.text, tt.encoding, got, err, tt.want)
		}
	}
	if _, err := Decode(nil, "ansi"); err == nil || !strings.Contains(err.Error(), "windows-1252") {
		t.Errorf("an unknown name: %v", err)
	}
}

func TestPath(t *testing.T) {
	t.Setenv("HOME", "/home/a")
	t.Setenv("USERPROFILE", "/home/a")
	want := map[string]string{"~": "/home/a", "~/x/~": "/home/a/x/~", "./~": "./~", "~$draft.csv": "~$draft.csv", "": ""}
	if me, err := user.Current(); err == nil && !strings.Contains(me.Username, `\`) {
		want["~"+me.Username+"/x"] = me.HomeDir + "/x"
	}
	for s, want := range want {
		if got, err := Path(s); got != want || err != nil {
			t.Errorf("%q: %q, %v; want %q", s, got, err, want)
		}
	}
	t.Setenv("HOME", "")
	t.Setenv("USERPROFILE", "")
	if got, err := Path("~/x"); err == nil {
		t.Errorf("without a home folder: %q", got)
	}
}
