package elastic

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Who ends a host tells each process, and the launcher tells its workers again: the
// second time does not kill them.
func TestSignalComesTwice(t *testing.T) {
	signal.Reset(os.Interrupt, syscall.SIGTERM) // other tests call FromEnv
	defer signal.Reset(os.Interrupt, syscall.SIGTERM, syscall.SIGPIPE)
	n := drainOnSignal(time.Hour, 0)
	defer n.hold(&member{})()
	runtime.LockOSThread() // a signal to this thread has arrived when Tgkill returns
	defer runtime.UnlockOSThread()
	for range 2 {
		if err := unix.Tgkill(os.Getpid(), unix.Gettid(), unix.SIGTERM); err != nil {
			t.Fatal(err)
		}
		<-n.drain
	}
}

// A peer may be writing to a closed link at the moment when it begins to drain.
func TestDrainBeginsWhileALinkIsBroken(t *testing.T) {
	if os.Getenv("TEST_BROKEN_LINK") != "" {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		r.Close()

		var writes atomic.Int64
		go func() {
			for {
				_, _ = w.Write([]byte{0})
				writes.Add(1)
			}
		}()
		for writes.Load() < 1000 {
			runtime.Gosched()
		}
		surviveClosedOutput()
		return
	}

	// The handler changes only once in a process, and a write hits that moment in about a third of them.
	for range 20 {
		peer := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$")
		peer.Env = append(os.Environ(), "TEST_BROKEN_LINK=1")
		if said, err := peer.CombinedOutput(); err != nil {
			t.Fatalf("the peer has ended with %v:\n%s", err, said)
		}
	}
}

// Ctrl-C, or SIGTERM, to a program without a launcher or any handler of its own: it ends after the step in
// hand, with a checkpoint of that, and says that the result was not saved. Before it trains either ends it at once.
func TestSignalsKeepWhatWasLearned(t *testing.T) {
	if os.Getenv("RINGRUN_CHECKPOINT_DIR") != "" {
		trainUntilTold()
		return
	}
	here := make(chan os.Signal, 1)
	signal.Notify(here, os.Interrupt) // else what is started here ignores it if this process does, as in the background of a script
	defer signal.Stop(here)
	for _, s := range []os.Signal{os.Interrupt, syscall.SIGTERM} {
		for _, trains := range []bool{true, false} {
			dir := t.TempDir()
			p := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$")
			p.Env = append(os.Environ(), "RINGRUN_CHECKPOINT_DIR="+dir, "RINGRUN_CHECKPOINT_EVERY=1h", fmt.Sprint("TRAINS=", trains))
			var said bytes.Buffer
			p.Stderr = &said
			out, err := p.StdoutPipe()
			if err == nil {
				err = p.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			lines := bufio.NewScanner(out)
			for lines.Scan() && lines.Text() != "ready" {
			}
			if err := p.Process.Signal(s); err != nil {
				t.Fatal(err)
			}
			last := ""
			for lines.Scan() {
				if step, ok := strings.CutPrefix(lines.Text(), "ends after step "); ok {
					last = step
				}
			}
			err = p.Wait()
			if !trains {
				if ended, ok := p.ProcessState.Sys().(syscall.WaitStatus); !ok || ended.Signal() != s {
					t.Errorf("%v before it trains: %v", s, err)
				}
				continue
			}
			if saved := stepsIn(t, dir); err != nil || last == "" || len(saved) != 1 || saved[0] != last {
				t.Errorf("%v: %v, after step %s, and there are checkpoints of %v", s, err, last, saved)
			}
			if want := "the model was not saved: the run was ended after step " + last; !strings.Contains(said.String(), want) {
				t.Errorf("%v: %q, want %q", s, said.String(), want)
			}
		}
	}
}

func trainUntilTold() {
	cfg, err := FromEnv()
	if err != nil {
		panic(err)
	}
	if os.Getenv("TRAINS") == "false" {
		fmt.Println("ready")
		select {}
	}
	err = Run(context.Background(), cfg, func(ctx context.Context, g *Group) error {
		gradient := make([]float64, 10)
		for shard, err := range g.Shards(ctx, Samples{Count: 10, Batch: 1, Epochs: 1 << 40}) {
			if err != nil {
				return err
			}
			if shard.Step == 20 {
				fmt.Println("ready")
			}
			if err := Mean(ctx, g, gradient, func([]float64) error { return nil }); err != nil {
				return err
			}
		}
		fmt.Println("ends after step", g.Steps())
		return g.Save(ctx, func() error { panic("saved") })
	})
	if err != nil {
		panic(err)
	}
}
