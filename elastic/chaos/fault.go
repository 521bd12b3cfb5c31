// Package chaos injects faults into a group of peers, for ringrun chaos and for tests.
// A script has one fault a line:
//
//	kill p2 at step 7               its process dies
//	stop p1 for 3s                  it does nothing for a while
//	join 1 at step 20               a newcomer starts
//	join 2 loading 3s               two, which take so long before they call elastic.Run
//	misfit at step 20               one whose options differ: it must be refused
//	drain p0 after 500ms            it is asked to leave
//	cut {p0 p1} {p2 p3} for 5s      nothing passes between the two sides
//	slow p1 10ms for 5s             it is held up again and again
//	wait 2s                         nothing happens for so long
//
// Peers are numbered in the order of their starts, from p0 on. A line takes effect
// as soon as the one before it has, or at the step or after the time that it says;
// what lasts for a while goes on meanwhile. All after # is a comment; times are as
// [input.Duration] reads them.
//
// [Parse] reads a script, [Random] invents faults, and a [Player] applies them to a [Stage]: real
// processes, or peers within a test. An [Audit] then checks that training was not harmed.
package chaos

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/membership/input"
)

// A Kind is what a fault does.
type Kind string

const (
	Kill  Kind = "kill"
	Stop  Kind = "stop"
	Join  Kind = "join"
	Drain Kind = "drain"
	Cut   Kind = "cut"
	Slow  Kind = "slow"
	Wait  Kind = "wait"

	Misfit Kind = "misfit"
)

// A Fault is one line of a script.
type Fault struct {
	Kind  Kind
	Peer  int           // of kill, stop, drain and slow
	Count int           // of join and misfit
	Loads time.Duration // likewise
	Sides [2][]int      // of cut
	Delay time.Duration // of slow
	For   time.Duration // of stop, cut, slow and wait

	Step  uint64        // not before so many steps are committed
	After time.Duration // and so long after the fault before
	Line  int           // of the script; 0: it was invented
}

// String writes a fault as a line of a script.
func (f Fault) String() string {
	words := []string{string(f.Kind)}
	switch f.Kind {
	case Kill, Stop, Drain:
		words = append(words, name(f.Peer))
	case Slow:
		words = append(words, name(f.Peer), f.Delay.String())
	case Join, Misfit:
		words = append(words, fmt.Sprint(f.Count))
		if f.Loads > 0 {
			words = append(words, "loading", f.Loads.String())
		}
	case Cut:
		words = append(words, side(f.Sides[0]), side(f.Sides[1]))
	case Wait:
		words = append(words, f.For.String())
	}
	if f.Kind != Wait && f.For > 0 {
		words = append(words, "for", f.For.String())
	}
	if f.Step > 0 {
		words = append(words, "at", "step", fmt.Sprint(f.Step))
	}
	if f.After > 0 {
		words = append(words, "after", f.After.String())
	}
	return strings.Join(words, " ")
}

func name(p int) string { return fmt.Sprintf("p%d", p) }

func side(peers []int) string {
	names := make([]string, len(peers))
	for i, p := range peers {
		names[i] = name(p)
	}
	return "{" + strings.Join(names, " ") + "}"
}

// A SyntaxError says which word of a script cannot be understood.
type SyntaxError struct {
	Line, Word int    // from 1 on
	Text       string // the word; none at the end of a line
	Want       string
}

func (e *SyntaxError) Error() string {
	if e.Text == "" {
		return fmt.Sprintf("line %d ends where %s is wanted", e.Line, e.Want)
	}
	return fmt.Sprintf("line %d, word %d: %q, want %s", e.Line, e.Word, e.Text, e.Want)
}

// MaxJoin is how many newcomers a line may bring.
const MaxJoin = 200

// Parse reads a script for a group that begins with n peers.
func Parse(script string, n int) ([]Fault, error) {
	var faults []Fault
	script = strings.NewReplacer("{", " { ", "}", " } ", ", ", " ", ",p", " p").Replace(strings.ToLower(script))
	for line, words := range input.Lines(script) {
		p := parser{line: line, words: words, peers: n}
		f := p.fault()
		if p.err != nil {
			return nil, p.err
		}
		n += f.Count
		faults = append(faults, f)
	}
	return faults, nil
}

// Peers returns how many peers are started in all, if the group begins with n.
func Peers(faults []Fault, n int) int {
	for _, f := range faults {
		n += f.Count
	}
	return n
}

// A parser reads one line. After the first error all that it returns is zero.
type parser struct {
	line  int
	words []string
	at    int
	peers int // that were started before this line, at most
	err   error
}

func (p *parser) fail(want string) {
	if p.err != nil {
		return
	}
	e := &SyntaxError{Line: p.line, Word: p.at + 1, Want: want}
	if p.at < len(p.words) {
		e.Text = p.words[p.at]
	}
	p.err = e
}

func (p *parser) peek() string {
	if p.err != nil || p.at == len(p.words) {
		return ""
	}
	return p.words[p.at]
}

// take reads a word that must be there.
func (p *parser) take(word string) {
	if p.peek() != word {
		p.fail(strconv.Quote(word))
		return
	}
	p.at++
}

func (p *parser) fault() Fault {
	f := Fault{Line: p.line, Kind: Kind(p.peek())}
	switch f.Kind {
	case Kill, Stop, Join, Misfit, Drain, Cut, Slow, Wait:
		p.at++
	default:
		p.fail("kill, stop, join, misfit, drain, cut, slow or wait")
		return Fault{}
	}
	p.object(&f)
	if f.Kind == Stop || f.Kind == Cut || f.Kind == Slow {
		p.take("for")
		f.For = p.duration()
	}
	p.when(&f)
	return f
}

// object reads the arguments of a fault.
func (p *parser) object(f *Fault) {
	switch f.Kind {
	case Kill, Stop, Drain:
		f.Peer = p.peer()
	case Slow:
		f.Peer, f.Delay = p.peer(), p.duration()
	case Join, Misfit:
		f.Count = 1
		if w := p.peek(); w != "" && w != "at" && w != "after" && w != "loading" {
			f.Count = int(p.number("a number of newcomers", MaxJoin))
		}
		if p.peek() == "loading" {
			p.at++
			f.Loads = p.duration()
		}
	case Cut:
		f.Sides[0] = p.side(nil)
		f.Sides[1] = p.side(f.Sides[0])
	case Wait:
		f.For = p.duration()
	}
}

// when reads "at step N" and "after TIME", up to the end of the line.
func (p *parser) when(f *Fault) {
	for p.err == nil && p.at < len(p.words) {
		switch p.peek() {
		case "at":
			p.at++
			p.take("step")
			f.Step = p.number("the number of a step", math.MaxInt32)
		case "after":
			p.at++
			f.After = p.duration()
		default:
			p.fail(`"at step N", "after TIME" or the end of the line`)
		}
	}
}

func (p *parser) peer() int {
	n, err := strconv.Atoi(strings.TrimPrefix(p.peek(), "p"))
	if !strings.HasPrefix(p.peek(), "p") || err != nil || n < 0 || n >= p.peers {
		p.fail(fmt.Sprintf("a peer, p0 to %s", name(p.peers-1)))
		return 0
	}
	p.at++
	return n
}

// side reads {p0 p1}, none of which is on the other side.
func (p *parser) side(other []int) []int {
	p.take("{")
	var peers []int
	for p.err == nil && (len(peers) == 0 || p.peek() != "}") {
		one := p.peer()
		if slices.Contains(peers, one) || slices.Contains(other, one) {
			p.at--
			p.fail("a peer that is not named before")
		}
		peers = append(peers, one)
	}
	p.take("}")
	return peers
}

func (p *parser) number(want string, most uint64) uint64 {
	n, err := strconv.ParseUint(p.peek(), 10, 64)
	if err == nil && n > most {
		want += fmt.Sprintf(" up to %d", most)
	}
	if err != nil || n == 0 || n > most {
		p.fail(want)
		return 0
	}
	p.at++
	return n
}

// duration reads a time of one word, or two: 2 min.
func (p *parser) duration() time.Duration {
	for n := 2; n > 0; n-- {
		if p.err != nil || p.at+n > len(p.words) {
			continue
		}
		d, err := input.Duration(strings.Join(p.words[p.at:p.at+n], " "))
		if err == nil && d > 0 {
			p.at += n
			return d
		}
	}
	p.fail("a time such as 500ms or 3s")
	return 0
}
