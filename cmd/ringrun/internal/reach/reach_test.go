package reach

import (
	"context"
	"io"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// A listener says its name to those who know the token, and to nobody else.
func TestDial(t *testing.T) {
	token := Token{1}
	l, err := Listen("127.0.0.1", 0, token, "here", func(kind byte, c net.Conn) { _, _ = c.Write([]byte{kind}) })
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	closed := ringtest.FreePorts(t, 1)
	here := Target{"here", l.Addr().Port, token}
	c, err := Dial(t.Context(), "127.0.0.1", here, 'x')
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if b, err := io.ReadAll(c); string(b) != "x" || err != nil {
		t.Errorf("after the greeting: %q, %v", b, err)
	}
	for _, tt := range []struct {
		what string
		to   Target
		want Outcome
	}{
		{"another host", Target{"there", here.Port, token}, Answered},
		{"another token", Target{"here", here.Port, Token{2}}, Answered},
		{"nobody", Target{"here", closed, token}, Refused},
		{"one that accepts and says nothing", Target{"here", mute.Addr().(*net.TCPAddr).Port, token}, Silent},
	} {
		ctx, cancel := t.Context(), context.CancelFunc(func() {})
		if tt.want == Silent {
			ctx, cancel = context.WithTimeout(ctx, 100*time.Millisecond)
		}
		if _, err := Dial(ctx, "127.0.0.1", tt.to, Ping); Judge(err) != tt.want {
			t.Errorf("%s: %v, which is %s; want %s", tt.what, err, Judge(err), tt.want)
		}
		cancel()
	}
	stranger, err := net.Dial("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(here.Port)))
	if err != nil {
		t.Fatal(err)
	}
	defer stranger.Close()
	if _, err := stranger.Write(make([]byte, 17)); err != nil {
		t.Fatal(err)
	}
	if b, _ := io.ReadAll(stranger); len(b) > 0 {
		t.Errorf("a stranger is told %q", b)
	}
}

func TestOwn(t *testing.T) {
	own, err := Own()
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range own {
		if !a.Addr().IsGlobalUnicast() || a.Iface == "" || !a.Contains(a.Addr()) {
			t.Errorf("%+v", a)
		}
	}
}
