package sim

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
)

// A Cluster is the peers of a simulation, and the sites at which they stand.
type Cluster struct {
	Peers []Peer
	Sites []Site
}

// A Peer computes, and has a link to the switch of its site.
type Peer struct {
	Speed          float64       // 1: a pass takes the model's time
	Jitter, Stalls float64       // the relative deviation of that time; the chance that a pass takes stallTimes as long
	Up, Down       float64       // bytes per second; 0: no limit, for one of them
	Latency        time.Duration // to a peer like it at the same site
	Site           int
	Dies, MTBF     time.Duration // when it fails, and the mean time between its random failures; 0: never
}

// A Site has one link to all others, which its peers share.
type Site struct {
	Rate float64       // bytes per second, each way; 0: no limit
	RTT  time.Duration // to a site like it
	Host bool          // its peers share memory
}

const stallTimes = 5

// Silence is how long a failure goes unnoticed: the default of ringrun -silence.
const Silence = time.Second

// Latency returns the time that an empty message takes.
func (c *Cluster) Latency(from, to int) time.Duration {
	a, b := c.Peers[from], c.Peers[to]
	if a.Site == b.Site {
		return (a.Latency + b.Latency) / 2
	}
	return (a.Latency+b.Latency)/2 + (c.Sites[a.Site].RTT+c.Sites[b.Site].RTT)/4
}

// Ranks returns the numbers of all peers.
func (c *Cluster) Ranks() []int {
	ranks := make([]int, len(c.Peers))
	for i := range ranks {
		ranks[i] = i
	}
	return ranks
}

// Pass draws the time that p needs for a pass that takes usual at speed 1.
func (p Peer) Pass(usual time.Duration, rng *rand.Rand) time.Duration {
	times := math.Exp(p.Jitter*rng.NormFloat64()) / p.Speed
	if rng.Float64() < p.Stalls {
		times *= stallTimes
	}
	return Seconds(usual.Seconds() * times)
}

// Slowest draws the time after which some peers have all made their passes, if each gets samples in proportion to its
// speed.
func (c *Cluster) Slowest(peers []int, usual time.Duration, passes int, rng *rand.Rand) (most time.Duration) {
	speed := 0.0
	for _, i := range peers {
		speed += c.Peers[i].Speed / float64(len(peers))
	}
	for _, i := range peers {
		var took time.Duration
		for range passes {
			took += c.Peers[i].Pass(Seconds(usual.Seconds()*c.Peers[i].Speed/speed), rng)
		}
		most = max(most, took)
	}
	return most
}

// Failure draws the time of p's next failure, given that it works at now.
func (p Peer) Failure(now time.Duration, rng *rand.Rand) time.Duration {
	at := Forever
	if p.MTBF > 0 {
		at = now + Seconds(rng.ExpFloat64()*p.MTBF.Seconds())
	}
	if p.Dies > now {
		return min(at, p.Dies)
	}
	return at
}

// A Group describes peers that are alike. Its options are flags, or the words of a line in a file.
type Group struct {
	Peers int

	speeds                 []float64
	deaths                 []time.Duration
	jitter, stalls, spread float64
	rate, up, uplink       float64
	latency, rtt, mtbf     time.Duration
	sites, slots           int
}

// Settings returns the options of g. They have no defaults: those are in Scenarios.
func (g *Group) Settings() settings.Table {
	return settings.Table{
		{At: new(string), Flag: "speeds speed", Read: to(&g.speeds, plan.ParseSpeeds), Help: "relative `SPEEDS` of the peers, such as 1,1,0.25; the list repeats"},
		{At: &g.jitter, Flag: "jitter", Min: "0", Max: "1", Help: "the variation of a pass's time, as a share"},
		{At: &g.stalls, Flag: "stalls", Min: "0", Max: "1", Help: "the share of passes that take five times as long"},
		{At: new(string), Flag: "rate bandwidth", Read: to(&g.rate, plan.ParseBandwidth), Help: "the `RATE` of a host's link"},
		{At: new(string), Flag: "up", Read: to(&g.up, plan.ParseBandwidth), Help: "its `RATE` for sending, if that differs"},
		{At: &g.latency, Flag: "latency", Min: "0", Max: "10s", Help: "latency between two hosts of a site"},
		{At: &g.spread, Flag: "spread", Min: "0", Max: "1", Help: "the variation of rate and latency among hosts, as a share"},
		{At: &g.slots, Flag: "slots", Min: "1", Max: "1024", Help: "peers on each host"},
		{At: &g.sites, Flag: "sites", Min: "1", Help: "divide the peers among `N` sites"},
		{At: new(string), Flag: "uplink", Read: to(&g.uplink, plan.ParseBandwidth), Help: "the `RATE` of a site's link to the others"},
		{At: &g.rtt, Flag: "rtt", Min: "0", Max: "10s", Help: "round-trip time between two sites"},
		{At: new(string), Flag: "deaths", Read: to(&g.deaths, parseTimes), Help: "the last peers die at these `TIMES`, such as 40s,2m"},
		{At: &g.mtbf, Flag: "mtbf", Min: "0", Max: "3650d", Help: "mean time between the random failures of one peer"},
	}
}

func to[T any](at *T, parse func(string) (T, error)) func(string) (string, error) {
	return func(text string) (_ string, err error) {
		*at, err = parse(text)
		return text, err
	}
}

func parseTimes(text string) (all []time.Duration, err error) {
	for _, part := range input.List(text) {
		d, err := input.Duration(part)
		if err != nil || d <= 0 {
			return nil, cmp.Or(err, fmt.Errorf("%q, expected a time after the start", part))
		}
		all = append(all, d)
	}
	return all, nil
}

// Scenarios are well-known kinds of clusters, by name, as the options of a Group.
var Scenarios = map[string]string{
	"lan":        "rate=1Gbit latency=100us jitter=5%",
	"datacentre": "slots=8 rate=25Gbit latency=20us jitter=2% mtbf=2000d",
	"sites":      "sites=4 uplink=500Mbit rtt=60ms rate=10Gbit latency=100us jitter=2% mtbf=200d",
	"homes":      "rate=100Mbit up=20Mbit latency=30ms spread=40% speeds=1,0.8,0.5 jitter=10% mtbf=6h",
	"spot":       "rate=10Gbit latency=200us jitter=5% mtbf=20h",
}

var padded = regexp.MustCompile(` *([=,]) *`)

// Set applies options in the form name=value, with spaces between them.
func (g *Group) Set(options string) error {
	table, seen := g.Settings(), map[int]bool{}
	for _, word := range input.Words(padded.ReplaceAllString(options, "$1")) {
		name, value, ok := strings.Cut(word, "=")
		i := slices.IndexFunc(table, func(s settings.Setting) bool { return slices.Contains(strings.Fields(s.Flag), strings.ToLower(name)) })
		switch {
		case !ok || i < 0:
			return fmt.Errorf("%q, expected a cluster option as NAME=VALUE without spaces, such as rate=1Gbit", word)
		case seen[i]:
			return fmt.Errorf("%s is given twice", name)
		}
		if err := table[i].Set(value); err != nil {
			return fmt.Errorf("%s: %w", word, err)
		}
		seen[i] = true
	}
	return nil
}

// ReadGroups reads a file with a line for each group: a number of peers, and the options in which it differs from base.
// The peers of all lines must number from least to most.
func ReadGroups(file string, base Group, least, most int) (groups []Group, err error) {
	text, err := input.ReadFile(file)
	if err != nil {
		return nil, err
	}
	total := 0
	for line, words := range input.Lines(text) {
		g := base
		if g.Peers, err = input.Int(words[0]); err != nil || g.Peers < 1 {
			return nil, fmt.Errorf("%s:%d: %q, expected a number of peers first, as in: 4 speed=0.5 rate=1Gbit", file, line, words[0])
		}
		if err := cmp.Or(g.Set(strings.Join(words[1:], " ")), g.check()); err != nil {
			return nil, fmt.Errorf("%s:%d: %w", file, line, err)
		}
		groups, total = append(groups, g), total+min(g.Peers, 1<<30)
	}
	if total < least || total > most {
		return nil, fmt.Errorf("%s has %d peers, expected %d to %d, in lines such as: 4 speed=0.5 rate=1Gbit", file, total, least, most)
	}
	return groups, nil
}

func (g *Group) check() error {
	switch {
	case len(g.deaths) > g.Peers:
		return fmt.Errorf("%d deaths among %d peers are too many", len(g.deaths), g.Peers)
	case g.sites > g.Peers:
		return fmt.Errorf("%d sites for %d peers: each site needs at least one peer", g.sites, g.Peers)
	case g.sites > 1 && g.uplink == 0 && g.rtt == 0:
		return errors.New("sites needs the uplink or the rtt between them")
	case g.slots > 1 && (g.sites > 1 || g.uplink > 0 || g.rtt > 0 || g.up > 0):
		return errors.New("slots cannot be combined with sites, uplink, rtt or up: describe a host with several peers as a site")
	}
	return nil
}

// NewCluster returns the cluster of the groups. A group with an uplink or an rtt has sites of its own; all others are
// at one site. The seed draws the links of groups with a spread.
func NewCluster(seed uint64, groups ...Group) (*Cluster, error) {
	c, rng := &Cluster{Sites: []Site{{}}}, rand.New(rand.NewPCG(seed, 'l'))
	if g := groups[0]; len(groups) == 1 && g.sites < 2 && (g.uplink > 0 || g.rtt > 0) {
		return nil, errors.New("uplink and rtt apply between sites, but all peers are at one site: give sites as well")
	}
	for _, g := range groups {
		if err := g.check(); err != nil {
			return nil, err
		}
		speeds, first := g.speeds, len(c.Sites)
		if speeds == nil {
			speeds = []float64{1}
		}
		for i := range g.Peers {
			rate, latency := math.Exp(g.spread*rng.NormFloat64()), Seconds(g.latency.Seconds()*math.Exp(g.spread*rng.NormFloat64()))
			p := Peer{Speed: speeds[i%len(speeds)], Jitter: g.jitter, Stalls: g.stalls, Up: cmp.Or(g.up, g.rate) * rate, Down: g.rate * rate, Latency: latency, MTBF: g.mtbf}
			if last := g.Peers - 1 - i; last < len(g.deaths) {
				p.Dies = g.deaths[last]
			}
			site := Site{Rate: g.uplink, RTT: g.rtt}
			if g.slots > 1 {
				site, p.Site = Site{p.Down, 2 * p.Latency, true}, first+i/g.slots
				p.Up, p.Down, p.Latency = plan.SharedMemory.Bandwidth, plan.SharedMemory.Bandwidth, plan.SharedMemory.Latency
			} else if site != (Site{}) {
				p.Site = first + i*max(g.sites, 1)/g.Peers
			}
			if c.Peers = append(c.Peers, p); p.Site == len(c.Sites) {
				c.Sites = append(c.Sites, site)
			}
		}
	}
	return c, nil
}
