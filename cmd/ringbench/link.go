package main

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/slow"
)

// The flag -link, which runs real peers behind emulated slow lines (package bench/lab).

// wantsLab reports whether a command line needs the simulated hosts of package lab.
func wantsLab(args []string) bool {
	for _, a := range args {
		if a == "--" { // a -link after it is ringrun's
			break
		}
		if name, _, _ := strings.Cut(strings.TrimLeft(a, "-"), "="); name == "link" && a != name {
			return len(args) > 1 && args[1] != "codecs"
		}
	}
	return false
}

// sites creates simulated hosts for the peers, each behind the line of -link. Without -link it returns nil.
func (f *common) sites(world *lab.Net, peers int) (on []*lab.Host, err error) {
	if f.line == (slow.Line{}) {
		return nil, nil
	}
	for range min(cmp.Or(f.hosts, peers), peers) {
		h, err := world.Internet.Site(lab.Gate{}, f.line).Host()
		if err != nil {
			return nil, fmt.Errorf("-link: %w", err)
		}
		on = append(on, h)
	}
	return on, nil
}
