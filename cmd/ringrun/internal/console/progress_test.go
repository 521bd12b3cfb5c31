package console

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/checks"
)

func TestProgressLine(t *testing.T) {
	now := time.Now()
	p := progress{}
	for i, done := range []int64{90, 10, 50, 99} {
		p.now = append(p.now, &Copying{name: "prog", size: 100, to: string('a' + rune(i)), begun: now.Add(-10 * time.Second), done: done})
	}
	if got, want := p.line(now), "copying prog to b: 10 %, prog to c: 50 %, prog to a: 90 %, 1 more; 90 s to go"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// The line of a terminal that changes stays under those that do not.
func TestStatusLine(t *testing.T) {
	var out output
	p := out.printer()
	p.live = true
	p.status("half")
	p.Note("news")
	p.status("")
	p.Note("more")
	const erase = "\r\x1b[K"
	if got, want := out.String(), "half"+erase+"ringrun: news\nhalf"+erase+"ringrun: more\n"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// Lines are as a terminal shows them when they end.
func TestDrawnLines(t *testing.T) {
	endless := strings.Repeat("z", 2*MaxLine+5)
	for _, tt := range []struct {
		text string
		want []string
	}{
		{"", nil},
		{"\n", []string{""}},
		{"a\n\nb", []string{"a", "", "b"}},
		{"a\xff\r\nb\r\n", []string{"a\xff", "b"}},
		{"\r 10%\r 50%\r100%\ndone\n", []string{"100%", "done"}},
		{"10%\r50%\r", []string{"50%"}},
		{"\r10%\r    \rfirst epoch\n", []string{"first epoch"}},
		{endless + "\nb", []string{endless[:MaxLine], endless[:MaxLine], "zzzzz", "b"}},
	} {
		for _, size := range []int{1, 3, 1 << 20} {
			if size < 3 && len(tt.text) > MaxLine {
				continue
			}
			var got []string
			EachDrawn(&pieces{tt.text, size}, func(line []byte) { got = append(got, string(line)) }, func([]byte) {})
			if !slices.Equal(got, tt.want) {
				t.Errorf("%.40q… in pieces of %d gives %d lines %.80q, want %d", tt.text, size, len(got), fmt.Sprint(got), len(tt.want))
			}
		}
	}
}

// Pieces is a reader that returns so many bytes at a time.
type pieces struct {
	text string
	size int
}

func (p *pieces) Read(b []byte) (int, error) {
	if p.text == "" {
		return 0, io.EOF
	}
	n := copy(b[:min(len(b), p.size)], p.text)
	p.text = p.text[n:]
	return n, nil
}

// What stands in a line is passed on while it is drawn, the newest text and not
// each, and never after the line has ended.
func TestDrawnLive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		var got []string
		done := make(chan struct{})
		go func() {
			defer close(done)
			EachDrawn(r, func(line []byte) { got = append(got, "line "+string(line)) }, func(line []byte) { got = append(got, "live "+string(line)) })
		}()
		for _, s := range []string{"no bar yet", "\r1%", "\r2%", "", "\r3%", "", "\r4%\n", "", "prompt> ", ""} {
			if s == "" {
				time.Sleep(2 * drawEvery)
			} else if _, err := io.WriteString(w, s); err != nil {
				t.Error(err)
			}
		}
		w.Close()
		<-done
		if want := []string{"live 2%", "live 3%", "line 4%", "line prompt> "}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// Bars of several workers stand under the lines, each in its place, and go when
// their line has ended.
func TestBars(t *testing.T) {
	var out bytes.Buffer
	p := &Printer{out: stream{w: &out}, err: stream{w: &out}, live: true, bars: bars{size: func() (int, int) { return 20, 8 }}}
	expect := func(what, want string) {
		t.Helper()
		if got := out.String(); got != want {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
		out.Reset()
	}
	const erase, up = "\r\x1b[K", "\x1b[A\x1b[K"
	p.Draw(1, true, []byte("10%"))
	expect("the first", "[1] 10%")
	p.Draw(0, true, []byte("\x1b[2K20%\x07 of all the samples"))
	expect("two", erase+"[0] 20% of all the \n[1] 10%")
	p.Line(1, false, []byte("hello"))
	expect("a line of the other stream", erase+up+"[1] hello\n[0] 20% of all the \n[1] 10%")
	p.Line(1, true, []byte("100%"))
	expect("the end of one", erase+up+"[1] 100%\n[0] 20% of all the ")
	for i := range 6 {
		p.Draw(i, true, []byte("5%"))
		out.Reset()
	}
	p.Note("news")
	expect("more than half of the screen", erase+up+up+up+"ringrun: news\n[0] 5%\n[1] 5%\n[2] 5%\nand 3 more")
	for i := range 6 {
		p.Undraw(i)
	}
	out.Reset()
	p.Note("news")
	expect("none", "ringrun: news\n")
}

// Where nothing can be drawn a bar gives a line a minute.
func TestBarsInFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out output
		p := out.printer()
		for i := range 150 {
			p.Draw(0, true, fmt.Appendf(nil, "%d s", i))
			time.Sleep(time.Second)
		}
		if got, want := out.String(), "[0] 60 s\n[0] 120 s\n"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestObjects(t *testing.T) {
	var out, err bytes.Buffer
	p := &Printer{Objects: newObjects(&out, &err)}
	p.Line(2, false, []byte(`say "hi" `+"\x00\xff"))
	p.Line(12, true, []byte(`{"level":"warn","step":3}`))
	p.Line(0, true, []byte(`{"half`))
	p.Line(0, false, nil)
	p.Note("view %d", 3)
	if got := p.Ends(p.Ends(Usagef("no PROG"))); got != ExitStatus(2) { // by the second it has been said
		t.Errorf("a mistake on the command line: exit with %v", got)
	}
	if got := p.Ends(errors.New("broken")); got != ExitStatus(1) {
		t.Errorf("exit with %v", got)
	}
	info := func(worker float64, stream, key string, what any) map[string]any {
		return map[string]any{"level": "info", "msg": "output", "worker": worker, "stream": stream, key: what}
	}
	usage := map[string]any{"level": "error", "msg": "no PROG (see ringrun -h)"}
	for _, tt := range []struct {
		name, text string
		want       []map[string]any
	}{
		{"stdout", out.String(), []map[string]any{info(2, "stdout", "line", "say \"hi\" \x00\ufffd"), info(0, "stdout", "line", "")}},
		{"stderr", err.String(), []map[string]any{
			info(12, "stderr", "entry", map[string]any{"level": "warn", "step": 3.0}), info(0, "stderr", "line", `{"half`),
			{"level": "info", "msg": "view 3"}, usage, {"level": "error", "msg": "broken"},
		}},
	} {
		if got := checks.DecodeLines(t, tt.text); !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}
