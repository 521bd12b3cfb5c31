package doctor

import (
	"regexp"
	"testing"
)

func TestCapacity(t *testing.T) {
	laptop := Capacity{Processors: 8, Memory: 12 << 30, Files: 1 << 20, Tasks: 30000, TasksBy: "kernel.pid_max", Ports: 28232}
	small := func(change func(*Capacity)) Capacity {
		c := laptop
		change(&c)
		return c
	}
	for _, tt := range []struct {
		what           string
		c              Capacity
		workers, peers int
		want           string // a pattern; "": they fit
	}{
		{"a laptop", laptop, 200, 200, ""},
		{"nothing is known", Capacity{}, 10000, 10000, ""},
		{"little memory", small(func(c *Capacity) { c.Memory = 1 << 30 }), 200, 200, `room for 56, .* memory: 1\.1 GB are free`},
		{"few processes", small(func(c *Capacity) { c.Tasks = 512 }), 200, 200, `room for 42, .* raise kernel.pid_max`},
		{"the fewest", small(func(c *Capacity) { c.Memory, c.Tasks = 1<<30, 512 }), 200, 200, `room for 42, `},
		{"few files", small(func(c *Capacity) { c.Files = 256 }), 200, 200, `room for 32, .* open files: a process may open only 256`},
		{"peers elsewhere have links, too", small(func(c *Capacity) { c.Files = 256 }), 2, 200, `room for 32, .* open files`},
		{"all the ports", laptop, 15000, 15000, `room for 682, .* memory`},
	} {
		if got := tt.c.Lacks(tt.workers, tt.peers); (got == "") != (tt.want == "") || !regexp.MustCompile(tt.want).MatchString(got) {
			t.Errorf("%s: %q, want %q", tt.what, got, tt.want)
		}
	}
	if here := Measure(); here.Lacks(1, 1) != "" {
		t.Errorf("%+v has no room for one worker: %s", here, here.Lacks(1, 1))
	}
}
