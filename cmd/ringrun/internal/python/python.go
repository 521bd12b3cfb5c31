// Package python lets PyTorch scripts train as peers.
//
// The worker is the script. It imports ringrun.py, which an agent puts on the PYTHONPATH of all workers. That
// module starts ringrun again, as its child: the peer. The script computes, and the peer does everything that
// needs a network. They talk over a socket, and both map the memory that holds weights and gradients.
//
//	ringrun.py  what the script imports
//	python.go   the module's way to the script, and the process of the peer
//	message.go  what script and peer say to each other
//	peer.go     the training loop of the peer, which follows that of the script
//	model.go    the tensors in the shared memory, as package adapter sees them
package python

import (
	"bytes"
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/xdg"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/ring/shm"
	"github.com/urfave/cli/v3"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
)

//go:embed ringrun.py
var module []byte

const moduleName = "ringrun.py"

// Env writes the module into the cache folder, and returns the variables with which a script finds it, and
// this program. path is the PYTHONPATH that the script would have otherwise.
func Env(path string) ([]string, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cache, err := xdg.Cache()
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(module)
	dir := filepath.Join(cache, "ringrun", "python", fmt.Sprintf("%x", sum[:6]))
	file := filepath.Join(dir, moduleName)
	if has, _ := os.ReadFile(file); !bytes.Equal(has, module) {
		if err := xdg.Make(dir); err != nil {
			return nil, err
		}
		if err := runs.WriteFile(file, module); err != nil {
			return nil, err
		}
	}
	if path != "" {
		dir += string(filepath.ListSeparator) + path
	}
	return []string{"PYTHONPATH=" + dir, "RINGRUN_MODULE=" + file, "RINGRUN_EXE=" + self}, nil
}

// ModuleCommand returns the command that prints the module.
func ModuleCommand() *cli.Command {
	return &cli.Command{
		Name:  "module",
		Usage: "print the Python module: ringrun module > ringrun.py",
		Description: "Scripts that ringrun starts find the module by themselves. With a copy beside it\n" +
			"a script also runs alone, as python3 train.py, and under other launchers.",
		Action: func(_ context.Context, c *cli.Command) error {
			if c.Args().Present() {
				return console.Usagef("ringrun module takes no arguments: ringrun module > %s", moduleName)
			}
			_, err := os.Stdout.Write(module)
			return err
		},
	}
}

// PeerCommand returns the hidden command that the module starts. Its arguments are the descriptors of the socket
// and of the memory, and then those of the script, whose numbers elastic compares between peers.
func PeerCommand() *cli.Command {
	return &cli.Command{
		Name: "_python", Hidden: true, SkipFlagParsing: true,
		Action: func(ctx context.Context, c *cli.Command) error {
			socket, err1 := strconv.Atoi(c.Args().Get(0))
			memory, err2 := strconv.Atoi(c.Args().Get(1))
			if err := errors.Join(err1, err2); err != nil {
				return err
			}
			ended := make(chan error)
			go func() { ended <- run(ctx, socket, memory) }() // the main goroutine is locked to its thread, which slows every wake-up
			return <-ended
		},
	}
}

// run is the peer from start to end. The script reports how the run has ended, so that is its last answer.
func run(ctx context.Context, socket, memory int) error {
	file := os.NewFile(uintptr(socket), "script")
	conn, err := net.FileConn(file)
	if err != nil {
		return err
	}
	file.Close()
	defer conn.Close()
	s := newScript(conn)
	if err := s.read(&s.request); err != nil {
		return err
	}
	last := answer{Over: true}
	if err := train(ctx, s, memory); err != nil {
		last.Error = err.Error()
	}
	_ = s.write(last) // a script that has died needs none
	return nil
}

// train joins the group, and serves the script.
func train(ctx context.Context, s *script, memory int) error {
	if err := awaitFounder(); err != nil {
		return err
	}
	cfg, err := elastic.FromEnv()
	if err != nil {
		return err
	}
	var info unix.Stat_t
	if err := unix.Fstat(memory, &info); err != nil {
		return fmt.Errorf("the memory of the script: %w", err)
	}
	mem, err := unix.Mmap(memory, 0, int(info.Size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("the memory of the script: %w", err)
	}
	arena, err := shm.AdoptArena(memory, mem)
	if err != nil {
		cfg.Logger.Info("gradients are copied on their way to the peers of this host", zap.Error(err))
	}
	pid := os.Getppid()
	elastic.ComputedBy(&cfg, pid, arena)
	return elastic.Run(ctx, cfg, func(ctx context.Context, g *elastic.Group) error {
		p, err := newPeer(g, s, mem)
		if err != nil {
			return err
		}
		serving, stop := context.WithCancel(ctx)
		var watching sync.WaitGroup
		defer watching.Wait()
		defer stop()
		watching.Go(func() { p.watch(serving, pid, max(cfg.Silence, time.Second)) })
		if err = p.serve(ctx); errors.Is(err, errGone) {
			os.Exit(1) // a worker that has died, for the others and for the launcher
		}
		return err
	})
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
		_, peers := p.place()
		if _, state, _ := blackbox.StartOf(pid); state != "T" || peers < 2 {
			stopped = 0
		} else if stopped++; stopped == stoppedTicks {
			fmt.Fprintf(os.Stderr, "ringrun: the script has been stopped for %v, and other peers wait for it: it is killed\n", stoppedTicks*every)
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}
