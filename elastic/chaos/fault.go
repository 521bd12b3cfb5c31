// Package chaos injects faults into a group of peers, for "ringrun chaos" and for tests.
//
// This package serves ringrun itself. Training programs do not need to import it.
//
// A script has one fault per line:
//
//	kill p2 at step 7               kill its process
//	stop p1 for 3s                  suspend it
//	join 1 at step 20               start a new peer
//	join 2 loading 3s               start two, which wait 3s before they call elastic.Run
//	misfit at step 20               start one with other options, which must be refused
//	drain p0 after 500ms            ask it to leave
//	cut {p0 p1} {p2 p3} for 5s      partition the network
//	slow p1 10ms for 5s             delay it repeatedly
//	wait 2s                         pause the script
//
// Peers are numbered in start order, from p0. A line takes effect right after the previous one has
// begun, or at its step, or after its delay; faults with a duration overlap the following lines.
// A # starts a comment. Times are parsed by [input.Duration].
//
// [Parse] reads a script, [Random] generates faults, and a [Player] applies them to a [Stage]: real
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

// A Kind is the type of a fault, the first word of its line.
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
	Loads time.Duration // of join and misfit: delay before elastic.Run
	Sides [2][]int      // of cut
	Delay time.Duration // of slow
	For   time.Duration // of stop, cut, slow and wait

	Step  uint64        // wait until this many steps are committed
	After time.Duration // delay after the previous fault
	Line  int           // in the script; 0 if generated
}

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

// String formats a fault as a line of a script.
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

// A SyntaxError reports an unexpected word in a script.
type SyntaxError struct {
	Line, Word int    // from 1 on
	Text       string // the word; empty at the end of a line
	Want       string
}

func (e *SyntaxError) Error() string {
	if e.Text == "" {
		return fmt.Sprintf("line %d ends where %s is expected", e.Line, e.Want)
	}
	return fmt.Sprintf("line %d, word %d: %q, expected %s", e.Line, e.Word, e.Text, e.Want)
}

// MaxJoin is the most peers that one line may start.
const MaxJoin = 200

// Peers returns how many peers are started in all, if the group begins with n.
func Peers(faults []Fault, n int) int {
	for _, f := range faults {
		n += f.Count
	}
	return n
}

// A parser parses one line. After the first error its methods return zero values.
type parser struct {
	line  int
	words []string
	at    int
	peers int // the most peers started before this line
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

// expect consumes the given word, or fails.
func (p *parser) expect(word string) {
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
	p.args(&f)
	if f.Kind == Stop || f.Kind == Cut || f.Kind == Slow {
		p.expect("for")
		f.For = p.duration()
	}
	p.when(&f)
	return f
}

// args parses the arguments of a fault.
func (p *parser) args(f *Fault) {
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
			p.expect("step")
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

// side parses a set such as {p0 p1}, which must not overlap other.
func (p *parser) side(other []int) []int {
	p.expect("{")
	var peers []int
	for p.err == nil && (len(peers) == 0 || p.peek() != "}") {
		one := p.peer()
		if slices.Contains(peers, one) || slices.Contains(other, one) {
			p.at--
			p.fail("a peer that is not named before")
		}
		peers = append(peers, one)
	}
	p.expect("}")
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

// duration parses a time of one word, or of two as in "2 min".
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
