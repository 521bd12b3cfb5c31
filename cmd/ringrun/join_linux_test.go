package main

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest"
	"github.com/ringrun/ringrun/ring/slow"
)

// The first command's workers leave, and those of another command train on without its checkpoint folder.
func TestNoResumeBesideAnotherCommand(t *testing.T) {
	parallel(t)
	s := newStage(t)
	command := []string{"-checkpoint", t.TempDir(), trainerProg(t)}
	first := s.ringrun(command...)
	first.until(1, `step 1$`)
	text := s.ringrun("ticket").ends(0)
	ticket, _, _ := strings.Cut(text[strings.Index(text, "ringrun-ticket-"):], "\n")

	elsewhere := newStage(t)
	elsewhere.env = append(elsewhere.env, "RINGRUN_HOST=elsewhere")
	joined := elsewhere.ringrun("-join", ticket, trainerProg(t))
	joined.until(1, `step \d+1$`)
	first.signal(syscall.SIGTERM)
	first.ends(143)

	s.ringrun(command...).ends(1, `checkpoint directory is in use: .*ringrun -join 127\.0\.0\.1:\d+ adds workers`)

	joined.signal(syscall.SIGTERM)
	joined.ends(143)
	resumed := s.ringrun(command...)
	resumed.until(1, `goes on from step`)
	resumed.signal(syscall.SIGTERM)
	resumed.ends(143)
}

func TestJoinTicket(t *testing.T) {
	parallel(t)
	s := newStage(t)
	l := s.ringrun("-n", "2", "-codec", "half", "-batch-policy", "scale", trainerProg(t)) // the ticket says so
	l.until(1, `^ringrun: view 2: 2 peers`)
	text := s.ringrun("ticket", "-for", "1h").ends(0, `^ringrun-ticket-`, `^ringrun: the ticket is good until `)
	ticket, _, _ := strings.Cut(text[strings.Index(text, "ringrun-ticket-"):], "\n")

	elsewhere := newStage(t) // where nobody knows the secret
	join := elsewhere.ringrun("-join", "'"+ticket+"'", trainerProg(t))
	join.until(1, `^\[0\] step \d`)
	l.until(1, `^ringrun: view 3: 3 peers \(.* joined\)$`)
	for pid, line := range elsewhere.left() {
		if strings.Contains(line, "ringrun-ticket-") {
			t.Errorf("process %s shows the ticket: %s", pid, line)
		}
	}
	s.ringrun("ticket", "-at", "203.0.113.1:x").ends(2, `^ringrun: -at 203.0.113.1:x: "x" is not a port`)
	elsewhere.ringrun("-join", ticket[:40], ticket[40:], trainerProg(t)).ends(1, `^ringrun: -join: membership: not a whole ticket: copy all of it, in quotes`)
	elsewhere.ringrun("-join", ticket[15:], trainerProg(t)).ends(1, `^ringrun: -join: .* a ticket begins with ringrun-ticket-$`)
	elsewhere.ringrun("join", ticket, trainerProg(t)).ends(2, `^ringrun: a ticket must follow -join`)
	short := s.ringrun("ticket", "-for", "1ns").ends(0)
	short, _, _ = strings.Cut(short[strings.Index(short, "ringrun-ticket-"):], "\n")
	elsewhere.ringrun("-join", short, trainerProg(t)).ends(1, `^ringrun: -join: membership: the ticket has expired at .*: ask for a new one \(ringrun ticket\), or correct the clock`)
	s.ringrun("stop").ends(0)
	l.ends(0)
	join.ends(0)
}

// TestAddedHostIsPartOfTheRun runs the first command of docs/run/resizing.md. Afterwards ringrun attach needs no name,
// and follows the command that began the run.
func TestAddedHostIsPartOfTheRun(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	first := s.ringrun("-H", "localhost,a", trainerProg(t))
	addr := first.until(1, `to add one more peer: ringrun -join (\S+)`)[0][1]
	first.until(1, `^ringrun: view 2: 2 peers`)

	added := s.ringrun("-H", "b", "-join", addr, trainerProg(t))
	first.until(1, `^ringrun: view 3: 3 peers`)
	attached := s.ringrun("attach")
	attached.until(1, `^\[1\] step 1$`) // the added host has only a worker 0

	s.ringrun("stop").ends(0)
	first.ends(0)
	added.ends(0)
	attached.ends(0)
}

// No process of a run, here or beyond ssh, shows the secret to those who list
// processes.
func TestSecretIsNotShown(t *testing.T) {
	parallel(t)
	s := newStage(t).withHosts()
	const secret = "000102030405060708090a0b0c0d0e0f5ec2e7"
	s.env = append(s.env, "RINGRUN_SECRET="+secret)
	l := s.ringrun("-H", "localhost,a", trainerProg(t))
	l.until(1, `^ringrun: view 2: 2 peers`)
	all := s.left()
	if len(all) < 5 { // launcher, agents, workers
		t.Errorf("only %d processes: %v", len(all), all)
	}
	for pid, line := range all {
		if strings.Contains(strings.ToLower(line), secret) {
			t.Errorf("process %s shows the secret: %s", pid, line)
		}
	}
	s.ringrun("stop").ends(0)
	l.ends(0)
}

// The peer that has made a ticket may be dead when somebody joins with it.
func TestTicketOutlivesMaker(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	i := newInternet(t)
	maker, server := i.at("public", slow.Line{}), i.at("public", slow.Line{})
	first := maker.train("-network", "eth0", "-n", "1")
	first.until(1, `step 1$`)
	run := server.train("-join", maker.ticket("-owner"))
	run.until(1, `step \d+1$`)
	ticket := maker.ticket()
	kill(t, maker.worker(), syscall.SIGKILL)
	run.until(1, `view \d+: 1 peer`)
	begin := time.Now()
	home := i.at("port", slow.Line{}).train("-join", ticket)
	home.until(1, `step \d+1$`)
	t.Logf("in after %v", time.Since(begin))
	within(t, time.Since(begin), 10*time.Second)
	over(run, home, first)
}

// A laptop sleeps until the others have given it up, and is in the run again when it wakes up.
func TestLid(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	i := newInternet(t)
	server, home := i.at("public", slow.Line{}), i.at("port", slow.Line{})
	run := server.train("-network", "eth0", "-n", "1")
	run.until(1, `step 1$`)
	laptop := home.train("-join", server.ticket())
	laptop.until(1, `step \d+1$`)
	asleep := home.left()
	for pid := range asleep {
		kill(t, pid, syscall.SIGSTOP)
	}
	run.until(2, `view \d+: 1 peer`)
	for pid := range asleep {
		kill(t, pid, syscall.SIGCONT)
	}
	begin := time.Now()
	run.until(2, `view \d+: 2 peers`)
	laptop.until(1, `(?s:joining again.*\] step )`)
	t.Logf("back after %v", time.Since(begin))
	within(t, time.Since(begin), 10*time.Second)
	over(run, laptop)
}
