package services

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/ringtest/seeds"
)

// TestRandomMishaps plays random sequences of lost hosts, cut links, killed workers, further launchers and Ctrl-C. There
// must be one run, every launcher's status must be true, and no process may be left.
func TestRandomMishaps(t *testing.T) {
	count := 2
	if ringtest.InTier(ringtest.Soak) {
		count = 50
	}

	for _, seed := range seeds.All(count) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			s := &sequence{farm: newFarm(newCluster(t)), random: rand.New(rand.NewPCG(seed, 0)), dead: map[*host]bool{}, cut: map[*host]bool{}}
			s.live = []launcher{s.train(pick(s, s.laptop, s.servers[0]), mishapOptions)}
			s.awaitGroup(s.servers...)

			for range 3 + s.random.IntN(3) {
				pick(s, s.losePower, s.cutLink, s.mend, s.killWorker, s.addLauncher)()
				time.Sleep(time.Duration(s.random.Int64N(int64(8 * time.Second)))) // so that mishaps meet all timers
				s.checkSlots()
			}
			s.end()
		})
	}
}

const mishapOptions = "-restart 9 -checkpoint saved -H a,b,c"

// A sequence keeps a majority of the workers together, so that the run must finish unless it is stopped.
type sequence struct {
	*farm
	random    *rand.Rand
	dead, cut map[*host]bool
	live      []launcher
}

func pick[T any](s *sequence, all ...T) T { return all[s.random.IntN(len(all))] }

func (s *sequence) all() []*host { return append([]*host{s.laptop}, s.servers...) }

func (s *sequence) isImpaired(h *host) bool { return s.dead[h] || s.cut[h] }

// victim returns a host that the run can do without.
func (s *sequence) victim() *host {
	h := pick(s, s.all()...)
	if s.isImpaired(h) || (h != s.laptop && slices.ContainsFunc(s.servers, s.isImpaired)) {
		s.mend()
	}
	if h != s.laptop {
		s.awaitAll()
	}
	return h
}

// awaitAll waits until all servers train. Only a launcher brings back a host that has rebooted.
func (s *sequence) awaitAll() {
	isConnected := func(l launcher) bool { return !s.cut[l.host] }
	isEmpty := func(h *host) bool { return len(h.workers()) == 0 }
	if !slices.ContainsFunc(s.live, isConnected) && slices.ContainsFunc(s.servers, isEmpty) {
		s.addLauncher()
	}
	s.awaitGroup(s.servers...)
}

func (s *sequence) losePower() {
	h := s.victim()
	s.t.Log(h.name, "loses power")
	h.losePower()
	s.dead[h] = true
	s.live = slices.DeleteFunc(s.live, func(l launcher) bool { return l.host == h })
}

func (s *sequence) cutLink() {
	h := s.victim()
	s.t.Log(h.name, "is cut off")
	h.cutOff()
	s.cut[h] = true
}

func (s *sequence) mend() {
	for _, h := range s.all() {
		if s.dead[h] {
			s.t.Log(h.name, "reboots")
			s.reboot(h)
		}
		if s.cut[h] {
			s.t.Log(h.name, "is connected again")
			h.reconnect()
		}
	}
	clear(s.dead)
	clear(s.cut)
}

func (s *sequence) killWorker() {
	if slices.ContainsFunc(s.servers, s.isImpaired) {
		s.mend()
	}
	s.awaitAll()
	h := pick(s, s.servers...)
	s.t.Log("the worker on", h.name, "is killed")
	h.replacesWorker()
}

func (s *sequence) addLauncher() {
	h := pick(s, slices.DeleteFunc(s.all(), s.isImpaired)...)
	var l launcher
	if h == s.laptop || s.random.IntN(3) == 0 {
		s.t.Log(h.name, "repeats the command")
		l = s.train(h, mishapOptions)
	} else {
		s.t.Log(h.name, "attaches")
		l = s.ringrun(h, "attach -no-results")
	}
	await(s.t, l.output, `(?s)attached to run.*line \d`)
	s.live = append(s.live, l)
}

func (s *sequence) checkSlots() {
	for _, h := range s.servers {
		if !s.dead[h] && len(h.workers()) > 1 {
			s.t.Fatalf("host %s has more workers than slots", h.name)
		}
	}
}

// end stops the run or lets it finish, while hosts may still be lost, and checks the outcome.
func (s *sequence) end() {
	healthy := slices.DeleteFunc(slices.Clone(s.servers), s.isImpaired)
	connected := slices.DeleteFunc(slices.Clone(s.live), func(l launcher) bool { return s.cut[l.host] })

	status := 0
	if len(connected) > 0 && s.random.IntN(5) < 2 {
		status = 130
		l := pick(s, connected...)
		s.t.Log("Ctrl-C on", l.host.name)
		l.signal("INT")
		l.ends(status)
	} else {
		s.t.Log("the run may finish")
		s.release()
		await(s.t, func() string { return healthy[0].read("progress") + healthy[1].read("progress") }, rightResult)
	}

	s.mend()
	for _, l := range s.live {
		l.ends(status)
	}
	s.awaitNoProcess(s.all()...)

	last := pick(s, s.servers...)
	s.ringrun(last, "attach").ends(status)
	s.awaitNoProcess(s.all()...)
	s.checkOneRun(last)

	models := s.servers[0].read("model") + s.servers[1].read("model") + s.servers[2].read("model")
	if status == 0 {
		expect(s.t, models, "^("+rightResult+")+$")
		s.checkResult(last)
	} else {
		expectNo(s.t, models, ".")
		expect(s.t, last.run("ringrun audit audit"), "^ok: ")
	}
}
