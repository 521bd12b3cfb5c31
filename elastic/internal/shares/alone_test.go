package shares

import (
	"testing"
	"time"
)

func TestAlone(t *testing.T) {
	const look, alone = 400 * time.Millisecond, 10 * time.Millisecond
	for _, tt := range []struct {
		name  string
		steps func(second int) time.Duration
		want  int // times that it is said in two minutes
	}{
		{"together they are faster", func(int) time.Duration { return 6 * time.Millisecond }, 0},
		{"as fast, but for noise", func(s int) time.Duration { return time.Duration(9+s%3) * time.Millisecond }, 0},
		{"slower", func(int) time.Duration { return 700 * time.Millisecond }, 1},
		{"slower for a moment, again and again", func(s int) time.Duration { return time.Duration(6+100*(s/15%2)) * time.Millisecond }, 0},
		{"slower, then not, then again", func(s int) time.Duration { return time.Duration(6+100*((s/40+1)%2)) * time.Millisecond }, 2},
		{"faster after the first seconds", func(s int) time.Duration { return time.Duration(6+100/(s+1)) * time.Millisecond }, 0},
	} {
		var a Alone
		said := 0
		for at := time.Duration(0); at < 2*time.Minute; at += look {
			if a.Update(look, tt.steps(int(at.Seconds())), alone) {
				said++
			}
		}
		if said != tt.want {
			t.Errorf("%s: said %d times, want %d", tt.name, said, tt.want)
		}
	}
}
