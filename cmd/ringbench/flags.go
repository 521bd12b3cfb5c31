package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/allreduce/codec"
	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/bench/chart"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"github.com/ringrun/ringrun/ring/slow"
)

// common holds the flags that several commands share; those that a command lacks stay zero. Its
// methods return the flags' definitions, for a settings.Table. The rest of this file parses and validates values.
type common struct {
	peer          elastic.Config // only Transport, Codec and Link are used
	peers         []int
	hosts         int
	rounds, turns int
	netns         []bench.Netns
	link          string
	line          slow.Line
	seated        bool // see bench.Launch
	json          bool
	plot          string
}

// maxPeers bounds -n, so that a typo does not overload the machine with processes.
const maxPeers = 256

// linkFlags returns the flags that say how peers are connected.
func (f *common) linkFlags() settings.Table {
	return settings.About("Links", append(f.peer.Settings().Only("transport"), settings.Table{
		{At: &f.hosts, Flag: "hosts", Min: "0", Max: fmt.Sprint(maxPeers), Help: "treat the peers as if they were on `N` hosts"},
		{At: &f.link, Flag: "link", Read: f.parseLink, Help: "put each host behind an emulated network `LINK` such as rtt=80ms,rate=50mbit,loss=1%"},
		{At: new(string), Flag: "netns", Read: f.parseNetns, Help: "spread the peers over these network namespaces: `NAME=ADDRESS,…`"},
	}...))
}

// measureFlags returns -rounds, linkFlags, -codec and -json.
func (f *common) measureFlags() settings.Table {
	codecFlag := f.peer.Settings().Only("codec").With(settings.Setting{Flag: "codec", Help: codecHelp})
	return slices.Concat(settings.Table{f.roundsFlag("3")}, f.linkFlags(), settings.About("Links", codecFlag), settings.Table{f.jsonFlag()})
}

// codecHelp lists the codecs that checkCodec accepts.
var codecHelp = "send vectors with this `CODEC`: " + strings.Join(codec.Names(), ", ")

// unlisted takes the named flags out of the help, because the command accepts only their defaults.
func unlisted(flags settings.Table, names ...string) settings.Table {
	for i := range flags {
		flags[i].Internal = flags[i].Internal || slices.Contains(names, flags[i].Flag)
	}
	return flags
}

// checkCodec rejects compression methods such as topk, which need whole tensors and are not codecs.
func (f *common) checkCodec() error {
	if _, err := codec.ByName(f.peer.Codec); err != nil {
		return fmt.Errorf("-codec: %q, expected one of %s", f.peer.Codec, strings.Join(codec.Names(), ", "))
	}
	return nil
}

func (f *common) roundsFlag(times string) settings.Setting {
	return settings.Setting{At: &f.rounds, Flag: "rounds", Default: times, Min: "1", Max: "1000", Help: "number of rounds of measurement"}
}

func (f *common) turnsFlag() settings.Setting {
	return settings.Setting{At: &f.turns, Flag: "turns", Default: "3", Min: "1", Help: "how many times each configuration is measured"}
}

func (f *common) jsonFlag() settings.Setting {
	return settings.Setting{At: &f.json, Flag: "json", Topic: "Output", Help: "print one JSON object a line"}
}

func (f *common) plotFlag() settings.Setting {
	check := func(file string) (string, error) {
		if file == "" {
			return "", nil
		}
		return file, chart.CheckFile(file)
	}
	return settings.Setting{At: &f.plot, Flag: "plot", Path: true, Topic: "Output", Read: check, Help: "also draw a chart in `FILE`, an .svg or .png"}
}

// peersFlag returns the flag -n, a list of peer counts, with the default usual.
func (f *common) peersFlag(usual, help string) settings.Setting {
	read := func(text string) (string, error) {
		var ranges [][]int
		text, err := list(&ranges, peerRange)(text)
		f.peers = slices.Concat(ranges...)
		slices.Sort(f.peers)
		f.peers = slices.Compact(f.peers)
		return text, err
	}
	return settings.Setting{At: new(string), Flag: "n", Default: usual, Read: read, Help: help}
}

// peerRange parses a number of peers, or a range such as 1-4.
func peerRange(text string) (peers []int, err error) {
	from, to, _ := strings.Cut(text, "-")
	if from == "" || to == "" {
		from, to = text, text
	}

	first, err := numberOf(1, maxPeers)(from)
	if err != nil {
		return nil, err
	}
	last, err := numberOf(1, maxPeers)(to)
	if err != nil {
		return nil, err
	}
	if last < first {
		return nil, fmt.Errorf("%q, expected the smaller number first, as in %d-%d", text, last, first)
	}

	for n := first; n <= last; n++ {
		peers = append(peers, n)
	}
	return peers, nil
}

// numberOf returns a parser for a number of peers from least to most.
func numberOf(least, most int) func(string) (int, error) {
	return func(s string) (int, error) {
		n, err := input.Int(s)
		if err != nil || n < least || n > most {
			return 0, fmt.Errorf("%q, expected %d to %d peers", s, least, most)
		}
		return n, nil
	}
}

// list returns a Setting.Read function that parses a comma-separated list into *to, each element with part.
func list[T any](to *[]T, part func(string) (T, error)) func(string) (string, error) {
	return func(text string) (string, error) {
		*to = nil
		for s := range strings.SplitSeq(text, ",") {
			x, err := part(strings.TrimSpace(s))
			if err != nil {
				return "", err
			}
			*to = append(*to, x)
		}
		return text, nil
	}
}

// sorted is like list, but sorts the elements and removes duplicates.
func sorted[T cmp.Ordered](to *[]T, part func(string) (T, error)) func(string) (string, error) {
	read := list(to, part)
	return func(text string) (string, error) {
		text, err := read(text)
		slices.Sort(*to)
		*to = slices.Compact(*to)
		return text, err
	}
}

// oneOf returns a parser that accepts the printed form of any value in all.
func oneOf[T any](all ...T) func(string) (T, error) {
	return func(name string) (x T, err error) {
		var names []string
		for _, x := range all {
			if names = append(names, fmt.Sprint(x)); fmt.Sprint(x) == name {
				return x, nil
			}
		}
		return x, fmt.Errorf("%q, expected one of %s", name, strings.Join(names, ", "))
	}
}

var errBothNets = errors.New("-link emulates a network, but -netns uses an existing one: give only one of them")

// parseNetns parses -netns, a list of NAME=ADDRESS.
func (f *common) parseNetns(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	if f.link != "" {
		return "", errBothNets
	}
	return list(&f.netns, func(s string) (bench.Netns, error) {
		name, addr, ok := strings.Cut(s, "=")
		if _, err := netip.ParseAddr(addr); !ok || name == "" || err != nil {
			return bench.Netns{}, fmt.Errorf("%q, expected NAME=ADDRESS", s)
		}
		return bench.Netns{Name: name, Addr: addr}, nil
	})(text)
}

// parseLink parses -link, the description of a simulated slow line.
func (f *common) parseLink(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	if f.netns != nil {
		return "", errBothNets
	}
	line, err := slow.Parse(text)
	f.line = line
	return input.Trim(text), err
}

// checkMemory returns an error if the memory available to this process cannot hold the largest vector once per peer.
func checkMemory(peers int, sizes []int) error {
	most, have := slices.Max(sizes), blackbox.Limit(os.Getpid())
	if have > 0 && uint64(most) > have/uint64(peers) {
		return fmt.Errorf("-sizes: %s for each of -n %d peers does not fit into %d MB of memory: use at most %s per peer",
			bench.FormatSize(most), peers, have>>20, bench.FormatSize(int(have/uint64(peers))>>20<<20))
	}
	return nil
}

// checkSizes returns an error if a size is not a multiple of the element size.
func checkSizes(sizes []int, of allreduce.Type) error {
	for _, n := range sizes {
		if n%of.Size() != 0 {
			return fmt.Errorf("-sizes: %s is not a multiple of %d bytes, the size of a %v", bench.FormatSize(n), of.Size(), of)
		}
	}
	return nil
}
