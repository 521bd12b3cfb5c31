package main

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/ringrun/ringrun/ring/slow"
)

var ticketWord = regexp.MustCompile(`ringrun-ticket-[\w-]+`)

// invite returns a ticket for the run on this stage.
func (s *stage) invite(options ...string) string {
	s.t.Helper()
	return ticketWord.FindString(s.ringrun(append([]string{"ticket"}, options...)...).ends(0, `^ringrun: the ticket is good until `))
}

// reading runs ringrun with a standard input that has this text and does not end.
func (s *stage) reading(text string, args ...string) *command {
	s.t.Helper()
	exe, err := os.Executable()
	if err != nil {
		s.t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { r.Close(); w.Close() })
	io.WriteString(w, text)
	cmd := exec.Command(exe, args...)
	cmd.Stdin = r
	return s.start(cmd)
}

// A guest trains and looks, and can do nothing else; the owner shuts it out, also of the next run with that secret.
//
// Promise: guests.
func TestGuest(t *testing.T) {
	parallel(t)
	owner, home, stranger := newStage(t), newStage(t), newStage(t)
	owner.env = append(owner.env, "RINGRUN_SECRET=5ec2e7000102030405060708090a0b0c0d0e0f")
	run := owner.ringrun("-n", "2", "-output", t.TempDir(), trainerProg(t), "-leave")
	at := run.until(1, `one more peer: ringrun -join (\S+)`)[0][1]
	run.until(1, `^ringrun: view 2: 2 peers`)
	once, many := owner.invite("-uses", "1"), owner.invite()

	stranger.ringrun("status", once).ends(0, `p0-`) // which is no use of it
	stranger.ringrun("logs", once).ends(1, `only the owner of the run may do that`)
	guest := home.reading("Here it is:\r\n> "+once[:90]+"\r\n> "+once[90:]+"\r\nCheers\r\n", "-n", "2", "-join", "-", trainerProg(t), "-leave")
	run.until(1, `^ringrun: view \d+: 4 peers`)
	stranger.ringrun("-join", once, trainerProg(t)).ends(1, `the ticket has been used .*: ask for a new one`)

	id := regexp.MustCompile(`\S+@[0-9a-f]{8}`).FindString(home.ringrun("status", once).ends(0, `p0-`, `p1-`))
	for _, args := range [][]string{{"logs"}, {"stacks", "p0"}, {"stop"}, {"drain", "p0"}, {"drain", "-forget", id}, {"ticket"}, {"ticket", "-owner"}} {
		if text := home.ringrun(args...).ends(1, `only the owner of .*run.* may`); strings.Contains(text, "step ") || ticketWord.MatchString(text) {
			t.Errorf("%v prints %s", args, text)
		}
	}
	if text := home.ringrun("autopsy", once).wait(); !strings.Contains(text, "2 of the 4 peers") || !strings.Contains(text, "only the owner") {
		t.Errorf("autopsy: %s", text)
	}
	home.ringrun("stacks", id).ends(0, `^goroutine `)
	owner.ringrun("stacks", id).ends(0, `^goroutine `)

	var credential string // as the guest's program could keep it
	for pid := range home.left() {
		env, _ := os.ReadFile("/proc/" + pid + "/environ")
		if bytes.Contains(env, []byte("5ec2e7")) {
			t.Errorf("the guest's process %s has the secret", pid)
		}
		if found := regexp.MustCompile(`RINGRUN_SECRET=\w+`).Find(env); found != nil {
			credential = string(found)
		}
	}
	owner.ringrun("drain", "-forget", "p1").ends(1, `p1-\w+ is not a guest's peer`)
	alone := run.after(`^ringrun: view \d+: 2 peers`)
	owner.ringrun("drain", "-forget", id).ends(0, `^ringrun: guest \w+ is banned`)
	guest.ends(0)
	alone()
	home.env = append(home.env, credential)
	home.ringrun("-join", at, trainerProg(t)).ends(1, `the owner of the run has shut this guest out`)
	home.ringrun("status", at).ends(1, `has shut this guest out`)
	stranger.ringrun("status", many).ends(0)
	owner.ringrun("stop").ends(0)
	run.ends(0)

	run = owner.ringrun(trainerProg(t))
	at = run.until(1, `one more peer: ringrun -join (\S+)`)[0][1]
	home.ringrun("-join", at, trainerProg(t)).ends(1, `has shut this guest out`)
	second := stranger.ringrun("-join", owner.invite("-owner"), trainerProg(t))
	run.until(1, `^ringrun: view \d+: 2 peers`)
	second.until(1, `step \d+$`)
	stranger.invite()
	stranger.ringrun("stop").ends(0)
	run.ends(0)
	second.ends(0)
}

// A guest that is the majority, and does not leave when it is asked, is cut off in the middle of a step.
func TestForgetHangingGuest(t *testing.T) {
	parallel(t)
	owner, home := newStage(t), newStage(t)
	run := owner.ringrun(trainerProg(t), "-leave")
	run.until(1, `step 1$`)
	ticket := owner.invite()
	guest := home.ringrun("-n", "2", "-join", ticket, trainerProg(t), "-leave")
	run.until(1, `^ringrun: view \d+: 3 peers`)
	guest.until(1, `step \d+$`)
	id := regexp.MustCompile(`\S+@[0-9a-f]{8}`).FindString(owner.ringrun("status").ends(0))
	for pid := range home.left() {
		kill(t, pid, syscall.SIGSTOP)
	}
	alone := run.after(`^ringrun: view \d+: 1 peer`)
	owner.ringrun("drain", "-forget", id).ends(0)
	alone()
	run.after(`step \d+$`)()
	for pid := range home.left() {
		kill(t, pid, syscall.SIGCONT)
	}
	guest.ends(1, `has shut this guest out`)
	home.ringrun("-join", ticket, trainerProg(t)).ends(1, `the ticket is void`)
	owner.ringrun("stop").ends(0)
	run.ends(0)
}

// No message has a ticket in it, wherever that was put.
func TestTicketIsNotPrinted(t *testing.T) {
	parallel(t)
	s := newStage(t)
	run := s.ringrun(trainerProg(t))
	run.until(1, `step 1$`)
	ticket := s.invite()
	for _, wrong := range []string{"-for=0", "-for=-1h", "-uses=0"} {
		s.ringrun("ticket", wrong).ends(2)
	}
	s.ringrun("stop").ends(0)
	run.ends(0)
	for _, args := range []string{
		"status T", "stop T", "ticket T", "top T", "ui T", "autopsy T", "witness T", "stacks T", "drain T", "drain -at=T p0", "plan -from T", "audit T",
		"T", "-H T P", "-n 2 -H T P", "-n T P", "-secret-file T P", "-config T", "-n 1 T", "-jion T P", "help T", "-join=T P",
	} {
		words := strings.Fields(strings.NewReplacer("T", ticket, "P", trainerProg(t)).Replace(args))
		l := s.ringrun(words...)
		if text := l.wait(); strings.Contains(text, ticket[20:60]) || strings.Contains(text, ticket[len(ticket)-20:]) || l.cmd.ProcessState.Success() {
			t.Errorf("%s: %v\n%s", args, l.cmd.ProcessState, text)
		}
	}
}

// tap records the packets that a host receives and sends, until the function that it returns is called.
func (p *place) tap() (end func() []byte) {
	p.t.Helper()
	var socket *os.File
	err := p.host.Do(func() error {
		const all = syscall.ETH_P_ALL << 8 // in network order
		fd, err := syscall.Socket(syscall.AF_PACKET, syscall.SOCK_DGRAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, all)
		socket = os.NewFile(uintptr(fd), "tap")
		return err
	})
	if err != nil {
		p.t.Skip(err)
	}
	var seen bytes.Buffer
	var reading sync.WaitGroup
	reading.Go(func() { io.Copy(&seen, socket) })
	return func() []byte {
		socket.Close()
		reading.Wait()
		return seen.Bytes()
	}
}

// Under -tls never the owner's own hosts send gradients in the clear, and those that have come by a ticket do not.
// The trainer's gradients are zeros.
//
// Promise: encryption.
func TestTicketsUnderTLSNever(t *testing.T) {
	parallel(t)
	i := newInternet(t)
	secret := "RINGRUN_SECRET=5ec2e7000102030405060708090a0b0c0d0e0f"
	server := i.at("public", slow.Line{})
	server.env = append(server.env, secret)
	run := server.trains("-network", "eth0", "-tls", "never")
	at := run.until(1, `one more peer: ringrun -join (\S+)`)[0][1]
	run.until(1, `step 1$`)
	server.ringrun("ticket").ends(0, `-tls never, but the links .* are still encrypted`)
	for _, join := range []string{at, server.ticket(), server.ticket("-owner")} {
		other := i.at("public", slow.Line{})
		if join == at {
			other.env = append(other.env, secret)
		}
		end, alone := other.tap(), run.after(`view \d+: 1 peer`)
		there := other.trains("-join", join)
		there.until(2, `step \d+$`)
		if seen := end(); len(seen) < 20_000 || bytes.Contains(seen, make([]byte, 256)) != (join == at) {
			t.Errorf("-join %.20s: of %d bytes, gradients are in the clear: %v", join, len(seen), bytes.Contains(seen, make([]byte, 256)))
		}
		over(there)
		alone()
	}
	over(run)
}

// A guest whose program calls other collectives fails, and the owner goes on.
func TestGuestWithAnotherProgram(t *testing.T) {
	parallel(t)
	owner := newStage(t)
	run := owner.ringrun(trainerProg(t))
	run.until(1, `step 1$`)
	newStage(t).ringrun("-restart", "never", "-join", owner.invite(), trainerProg(t), "-buckets", "2").ends(1)
	run.until(1, `view \d+: 2 peers`)
	run.after(`step \d+$`)()
	owner.ringrun("stop").ends(0)
	run.ends(0)
}
