package example

import (
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/cmd/internal/help"
	"github.com/ringrun/ringrun/membership/settings"
)

// A Usage is what the help of an example program says besides the texts of its flags.
type Usage struct {
	Summary string
	Topics  [][2]string // a heading, and the names of the flags under it
}

// NewFlagSet returns an empty set of flags, whose -h looks like that of ringrun.
func (u Usage) NewFlagSet(name string) *flag.FlagSet {
	f := flag.NewFlagSet(name, flag.ContinueOnError)
	f.Usage = func() { fmt.Fprint(f.Output(), u.Page(f)) }
	return f
}

// Page returns the help of the program that has these flags. Flags without a topic stand last.
func (u Usage) Page(f *flag.FlagSet) help.Page {
	p := help.Page{
		Name: f.Name(), Args: "[FILE…]", Summary: u.Summary,
		Description: "Start it with ringrun to train on several peers. File arguments are the inputs of -predict.",
		Notes:       "The exit status is 0 on success, and otherwise 1.",
	}
	add := func(topic string, x *flag.Flag) {
		if slices.ContainsFunc(p.Options, func(s settings.Setting) bool { return s.Flag == x.Name }) {
			return
		}
		s := settings.Setting{Flag: x.Name, Topic: topic, Help: x.Usage}
		if x.DefValue == "false" {
			s.At = new(bool) // it takes no value
		} else if x.DefValue != "0" {
			s.Default = x.DefValue
		}
		p.Options = append(p.Options, s)
	}
	for _, topic := range u.Topics {
		for name := range strings.FieldsSeq(topic[1]) {
			add(topic[0], f.Lookup(name))
		}
	}
	f.VisitAll(func(x *flag.Flag) { add("", x) })
	return p
}
