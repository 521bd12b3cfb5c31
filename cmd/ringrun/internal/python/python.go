// Package python lets PyTorch scripts train as peers.
//
// The worker is the script. It imports the Python package in elastic/pytorch, which an agent puts on the PYTHONPATH
// of all workers. That package starts ringrun again, as its child: the peer. The script computes, and the peer does
// everything that needs a network. They talk over a socket, and both map the memory that holds weights and gradients.
//
//	module.go       the package's way to the script; allocator.go configures its malloc
//	python.go       the process of the peer
//	message.go      what script and peer send each other; script.go is the socket
//	peer.go         the loop that serves the script's requests
//	start.go        joining the run; frozen.go finds the tensors that a newcomer has already
//	step.go         a step; ballot.go checks that it covers its batch
//	sets.go         named sets
//	lockstep.go     local steps
//	joined.go       the checkpoints of earlier releases
//	collectives.go  evaluation, and collectives within a step
//	model.go        the tensors in the shared memory, as package adapter sees them; weights.go has the parameters
//	host.go         one model for the scripts of a host
package python

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/urfave/cli/v3"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

// PeerCommand returns the hidden command that the module starts. Its arguments are the descriptors of the socket
// and of the memory, and then those of the script, whose numbers elastic compares between peers.
func PeerCommand() *cli.Command { return Command("_python", run) }

// Command returns a hidden command with the arguments of PeerCommand.
func Command(name string, serve func(ctx context.Context, script net.Conn, memory Memory) error) *cli.Command {
	action := func(ctx context.Context, c *cli.Command) error {
		socket, err1 := strconv.Atoi(c.Args().Get(0))
		descriptor, err2 := strconv.Atoi(c.Args().Get(1))
		if err := errors.Join(err1, err2); err != nil {
			return err
		}

		file := os.NewFile(uintptr(socket), "script")
		conn, err := net.FileConn(file)
		if err != nil {
			return err
		}
		file.Close()
		defer conn.Close()

		memory, err := mapMemory(descriptor)
		if err != nil {
			return fmt.Errorf("the memory shared with the script: %w", err)
		}

		ended := make(chan error)
		go func() { ended <- serve(ctx, conn, memory) }() // the main goroutine is locked to its thread, which slows every wake-up
		return <-ended
	}
	return &cli.Command{Name: name, Hidden: true, SkipFlagParsing: true, Action: action}
}

// Memory is the file that script and peer both map.
type Memory struct {
	Bytes      []byte
	descriptor int
}

func mapMemory(descriptor int) (Memory, error) {
	var info unix.Stat_t
	if err := unix.Fstat(descriptor, &info); err != nil {
		return Memory{}, err
	}

	// A mapping can have huge pages only if it begins at a multiple of their size. The room around it stays unused.
	const hugePageBytes = 2 << 20
	size := int(info.Size)
	room, err := unix.Mmap(-1, 0, size+hugePageBytes, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return Memory{}, err
	}
	start := -uintptr(unsafe.Pointer(&room[0])) % hugePageBytes
	mapped := room[start:][:size:size]

	_, err = unix.MmapPtr(descriptor, 0, unsafe.Pointer(&room[start]), uintptr(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_FIXED)
	return Memory{mapped, descriptor}, err
}

// Configure waits until there is a run to join, and returns the Config for the peer of the script with this process ID.
func Configure(pid int, memory Memory) (elastic.Config, error) {
	if err := awaitFounder(); err != nil {
		return elastic.Config{}, err
	}
	cfg, err := elastic.FromEnv()
	if err != nil {
		return cfg, err
	}

	arena, err := shm.AdoptArena(memory.descriptor, memory.Bytes)
	if err != nil {
		cfg.Logger.Info("gradients are copied on their way to the peers of this host", zap.Error(err))
	}
	elastic.ComputedBy(&cfg, pid, arena)
	return cfg, nil
}

// run is the peer from start to end. The script reports how the run has ended, so that is its last answer.
func run(ctx context.Context, conn net.Conn, memory Memory) error {
	s := newScript(conn)
	if err := s.read(&s.request); err != nil {
		return err
	}
	missed, err := train(ctx, s, memory)
	last := answer{Over: true, Missed: missed}
	if err != nil {
		last.Error = err.Error()
		last.Refused = errors.Is(err, errUnlike)
	}
	_ = s.write(last) // a script that has died needs none
	return nil
}

// train joins the group, and serves the script. missed reports that the run has ended without this peer.
func train(ctx context.Context, s *script, memory Memory) (missed bool, err error) {
	pid := os.Getppid()
	cfg, err := Configure(pid, memory)
	if err != nil {
		return false, err
	}
	if s.request.Samples.Set != "" {
		elastic.ExpectSet(&cfg)
	}
	err = elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) error {
		p, err := newPeer(g, cfg, s, memory.Bytes)
		if err != nil {
			return err
		}
		serving, stop := context.WithCancel(ctx)
		var watching sync.WaitGroup
		defer watching.Wait()
		defer stop()
		watching.Go(func() { p.watch(serving, pid, max(cfg.Silence, time.Second)) })
		asked := make(chan os.Signal, 1)
		signal.Notify(asked, syscall.SIGUSR1)
		watching.Go(func() { p.awaitDrain(serving, asked) })
		if err = p.serve(ctx); errors.Is(err, errGone) {
			os.Exit(1) // a worker that has died, for the others and for the launcher
		}
		missed = p.hasLeftUnasked()
		return p.versions.explain(err)
	})
	return missed || errors.Is(err, elastic.ErrLeftOut), err
}

// hasLeftUnasked reports whether this peer is out of the group without a drain, which only the end of the run causes.
func (p *peer) hasLeftUnasked() bool {
	select {
	case <-p.guide.Draining():
		return false
	default:
		return p.group.Drained()
	}
}

// awaitDrain makes this peer leave when its script asks for that. The script passes its SIGTERM on as SIGUSR1, since a second
// SIGTERM would end this process.
func (p *peer) awaitDrain(ctx context.Context, asked <-chan os.Signal) {
	select {
	case <-asked:
		p.group.Drain()
	case <-ctx.Done():
	}
}

// stoppedTicks is for how many ticks of watch a script may be stopped.
const stoppedTicks = 3

// watch ends this process when the script is gone. It kills a script that stays stopped: this peer would go on
// answering the others, and they would wait for ever. It counts ticks, not time, since both processes may be
// stopped together; the group then leaves this peer out, and takes it back later.
func (p *peer) watch(ctx context.Context, pid int, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for stopped := 0; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if os.Getppid() != pid {
			os.Exit(1)
		}
		alone := !p.admitted.Load() || p.group.Size() < 2 // asking for the size would get a newcomer admitted
		if _, state, _ := blackbox.StartOf(pid); state != "T" || alone {
			stopped = 0
		} else if stopped++; stopped == stoppedTicks {
			fmt.Fprintf(os.Stderr, "ringrun: the script has been stopped for %v, and other peers are waiting for it, so it is killed\n", stoppedTicks*every)
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}
