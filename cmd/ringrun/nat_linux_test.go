package main

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	laboratory "github.com/ringrun/ringrun/bench/lab"
	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

// An internet is a laboratory with ringrun on its hosts.
type internet struct {
	t     testing.TB
	world *laboratory.Net
}

// A place is one of the hosts, with folders of its own.
type place struct {
	*stage
	host *laboratory.Host
}

func newInternet(t testing.TB) *internet {
	t.Helper()
	ringtest.NeedTier(t, ringtest.Merge)
	if err := laboratory.Possible(); err != nil {
		t.Skip(err)
	}
	i := &internet{t, laboratory.New()}
	t.Cleanup(i.world.Close)
	return i
}

// at makes a host behind such a gate.
func (i *internet) at(gate string, line slow.Line) *place {
	i.t.Helper()
	g, err := laboratory.GateNamed(gate)
	if err != nil {
		i.t.Fatal(err)
	}
	return i.in(i.world.Internet.Site(g, line))
}

func (i *internet) in(s *laboratory.Site) *place {
	i.t.Helper()
	h, err := s.Host()
	if err != nil {
		i.t.Fatal(err)
	}
	return &place{newStage(i.t), h}
}

func (p *place) ringrun(args ...string) *command {
	p.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		p.t.Fatal(err)
	}
	args = p.host.Command(append([]string{exe}, args...)...)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // it has no network without this process
	return p.start(cmd)
}

// ticket is for the run on this host.
func (p *place) ticket(options ...string) string {
	p.t.Helper()
	text := p.ringrun(append([]string{"ticket"}, options...)...).ends(0, `^ringrun-ticket-`)
	ticket, _, _ := strings.Cut(text[strings.Index(text, "ringrun-ticket-"):], "\n")
	return ticket
}

// TestNAT puts two peers behind gates of each pair of kinds, and a third where all reach it:
// who has the ticket trains at once, and the two get a link of their own where gates let
// them. The full tier tries all pairs, and in the soak tier the usual two have the machine to themselves.
func TestNAT(t *testing.T) {
	group(t)
	gates := laboratory.Gates()[1:]
	for i, a := range gates {
		for _, b := range gates[i:] {
			name := a.Name + " " + b.Name
			if name == "port carrier" || name == "symmetric symmetric" {
				t.Run(name, func(t *testing.T) {
					parallel(t)
					meet(t, a, b, 10*time.Second)
				})
			} else {
				t.Run(name, func(t *testing.T) {
					ringtest.NeedTier(t, ringtest.Full)
					t.Parallel()
					takeTurn(t)
					meet(t, a, b, 40*time.Second)
				})
			}
		}
	}
}

// punches reports whether packets of both ends open the gates for each other: not if one has
// a new port for every remote host, and the other lets nobody in from such a port.
func punches(a, b laboratory.Gate) bool {
	moves := func(g laboratory.Gate) bool { return g.Mapping != laboratory.Nothing }
	strict := func(g laboratory.Gate) bool { return g.Filter == laboratory.AddressPort }
	return !(moves(a) && strict(b) || moves(b) && strict(a))
}

func meet(t *testing.T, a, b laboratory.Gate, most time.Duration) {
	i := newInternet(t)
	server := i.at("public", slow.Line{})
	run := server.train("-network", "eth0", "-n", "1")
	run.until(1, `step 1$`)
	ticket := server.ticket()
	begin := time.Now()
	first := i.at(a.Name, slow.Line{}).train("-join", ticket)
	second := i.at(b.Name, slow.Line{}).train("-join", ticket)
	first.until(1, `step \d+1$`)
	second.until(1, `step \d+1$`)
	took := time.Since(begin)
	within(t, took, most)
	if punches(a, b) {
		first.until(1, `by": "rtc"`)
		t.Logf("%v to the first step; direct after %v", took, time.Since(begin))
	} else {
		first.until(1, `by": "member"`)
		t.Logf("%v to the first step; through a member", took)
	}
	server.ringrun("status").ends(0, `p0-\w+(.*\n)+1 .*-\w{8}@\w{8} (.*\n)+2 .*-\w{8}@\w{8} `)
	over(run, first, second)
}

// train runs a small program until it is told to end.
func (p *place) train(args ...string) *command {
	p.t.Helper()
	return p.ringrun(append(args, "-log", "info", "-restart", "never", trainerProg(p.t), "-pause", "20ms", "-silence", "1s")...)
}

// over ends runs all at once.
func over(runs ...*command) {
	for _, r := range runs {
		_ = r.cmd.Process.Signal(syscall.SIGINT) // it may have ended
	}
	for _, r := range runs {
		<-r.done
	}
}

// worker returns the process that trains.
func (p *place) worker() (pid string) {
	p.t.Helper()
	for pid, line := range p.left() {
		if strings.HasPrefix(line, trainerProg(p.t)) {
			return pid
		}
	}
	p.t.Fatalf("no worker among %v", p.left())
	return ""
}

// longest returns the longest time without a line about a step, from now on for 12 seconds.
func (l *command) longest() (gap time.Duration) {
	count := func(text string) int { return strings.Count(text, "] step ") }
	text, more := l.output()
	seen, last, end := count(text), time.Now(), time.After(12*time.Second)
	for {
		select {
		case <-more:
			text, more = l.output()
			if n := count(text); n > seen {
				gap, seen, last = max(gap, time.Since(last)), n, time.Now()
			}
		case <-end:
			return max(gap, time.Since(last))
		}
	}
}

// A scene is a run on two servers and in two homes, the way between which is through a
// server: no packets of their own open both gates.
type scene struct {
	*internet
	sites  []*laboratory.Site // of the homes, and one where nobody is
	places []*place           // servers, homes
	runs   []*command
}

func newScene(t *testing.T) *scene {
	s := &scene{internet: newInternet(t)}
	g, err := laboratory.GateNamed("symmetric")
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		s.sites = append(s.sites, s.world.Internet.Site(g, slow.Line{}))
	}
	s.places = []*place{s.at("public", slow.Line{}), s.at("public", slow.Line{}), s.in(s.sites[0]), s.in(s.sites[1])}
	s.runs = []*command{s.places[0].train("-network", "eth0", "-n", "1")}
	s.runs[0].until(1, `step 1$`)
	ticket := s.places[0].ticket()
	for i, p := range s.places[1:] {
		r := p.train("-join", ticket)
		s.runs = append(s.runs, r)
		s.runs[0].until(1, fmt.Sprintf(`view \d+: %d peers`, i+2))
		r.until(1, `step \d+1$`)
	}
	return s
}

func (s *scene) kill(i int) { kill(s.t, s.places[i].worker(), syscall.SIGKILL) }

// A trouble is something that happens in a scene.
type trouble struct {
	what  string
	watch int // the peer whose steps are watched
	left  int // how many go on
	most  time.Duration
	do    func(*scene)
}

// What happens to peers in homes, and to the one that passes on what is between them, holds
// nobody up for long.
func TestHomesInTrouble(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Full)
	for _, tt := range []trouble{
		{"a server dies", 0, 3, 5 * time.Second, func(s *scene) { s.kill(1) }},
		{"the other server dies", 1, 3, 5 * time.Second, func(s *scene) { s.kill(0) }},
		{"a home dies", 0, 3, 3 * time.Second, func(s *scene) { s.kill(3) }},
		{"a line is dialed anew", 0, 4, 5 * time.Second, func(s *scene) { s.sites[1].Renumber() }},
		{"a laptop moves", 0, 4, 5 * time.Second, func(s *scene) {
			if err := s.places[3].host.Move(s.sites[2]); err != nil {
				s.t.Fatal(err)
			}
		}},
	} {
		t.Run(tt.what, tt.check)
	}
}

func (tt trouble) check(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	tt.do(s)
	gap := s.runs[tt.watch].longest()
	t.Logf("the longest time without a step: %v", gap)
	within(t, gap, tt.most)
	text, _ := s.runs[tt.watch].output()
	over(s.runs...)
	views := regexp.MustCompile(`view \d+: (\d) peers`).FindAllStringSubmatch(text, -1)
	if last := views[len(views)-1][1]; last != strconv.Itoa(tt.left) {
		t.Errorf("%s peers are left, want %d", last, tt.left)
	}
	for n, r := range s.runs {
		if t.Failed() {
			text, _ := r.output()
			t.Logf("%d: %s", n, regexp.MustCompile(`(?m)^.* step \d+\n`).ReplaceAllString(text, ""))
		}
	}
}

// A program's own peers live behind NATs, where a newcomer takes the place of one that dies.
func TestChaosBehindNAT(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	if err := laboratory.Possible(); err != nil {
		t.Skip(err)
	}
	file := scriptFile(t, "kill p2 at step 10\njoin at step 20")
	args := []string{"-n", "3", "-behind", "public,port,restricted", "-link", "rtt=4ms", "-script", file, trainerProg(t), "-silence", "1s"}
	newStage(t).chaos(200, args, `^ringrun: view \d+: 2 peers \(p2 was lost\)`, `^ringrun: view \d+: 3 peers \(p3 (is joining|joined)\)`).ends(0, `^ringrun: all promises kept: `)
}
