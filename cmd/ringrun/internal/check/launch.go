package check

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/launcher"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
)

// The launcher of a run is a process of its own, because it works in the scratch folder. It reads a job from its standard
// input, and writes news to descriptor 3. When its input ends, also because the check was killed, it kills the workers.

// A job is what such a launcher runs, besides the program, which is in its arguments.
type job struct {
	Workers, Restarts, Accumulate int
	// Dir is the value of RINGRUN_TRIAL.
	Dir     string
	Variant variant
	// FirstSeed is torch's seed in worker 0 until the script sets one. The other workers have the following numbers.
	FirstSeed int
}

// A variant is how a run differs from an ordinary one; see trials.py.
type variant string

const (
	// otherSeeds changes the random numbers that depend on how a batch is divided.
	otherSeeds variant = "seeds"

	// simplified stands for plan.isSimplified, and may follow another variant after a space.
	simplified variant = "simplified"
)

// news is a message of the launcher about one worker.
type news struct {
	// Kind is that of the worker's event, or "" if it has exited.
	Kind   event.Kind
	Worker int
	// Failure is empty after exit status 0. LacksMemory is set if the kernel has killed the worker for that.
	Failure     string
	LacksMemory bool
}

// unequalShares divide each batch between two peers. Equal halves would hide parts that are weighted wrongly.
const unequalShares = "3,2"

// LaunchCommand returns the hidden command that is such a launcher.
func LaunchCommand() *cli.Command {
	return &cli.Command{Name: "_trial", Hidden: true, SkipFlagParsing: true, Action: func(ctx context.Context, c *cli.Command) error {
		const newsDescriptor = 3
		syscall.CloseOnExec(newsDescriptor)
		d := &driver{news: json.NewEncoder(os.NewFile(newsDescriptor, "news")), errors: map[int]string{}, running: map[int]int{}}
		input := json.NewDecoder(os.Stdin)
		if err := input.Decode(&d.job); err != nil {
			return err
		}
		go d.obey(input)

		// The check has its own time limit, which follows the program's speed.
		worker := elastic.Config{Silence: time.Minute, Grace: time.Hour}
		if d.Workers == 2 {
			worker.Shares = unequalShares
		}
		out := console.NewPrinter(os.Stdout, os.Stderr)
		defer out.Merger.Flush()
		return launcher.Drive(ctx, out, launcher.Driven{
			Driver: d, Command: c.Args().Slice(), Worker: worker, Workers: d.Workers, Restarts: d.Restarts, Accumulate: d.Accumulate,
		})
	}}
}

// A driver is the launcher.Driver of a job.
type driver struct {
	job
	news *json.Encoder
	// errors has the error that each worker has reported.
	errors map[int]string

	mu        sync.Mutex
	running   map[int]int // process IDs by worker
	isAborted bool
}

func (d *driver) Starts(s *agent.Start) error {
	s.Env = append(s.Env,
		"RINGRUN_TRIAL="+d.Dir,
		"RINGRUN_TRIAL_VARIANT="+string(d.Variant),
		fmt.Sprint("RINGRUN_TRIAL_SEED=", d.FirstSeed+s.Worker),
		"RINGRUN_HOST_MODEL=off", // the weights of a shared model cannot be replaced
	)
	return nil
}

func (d *driver) Started(worker int, p proc.Process) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.running[worker] = p.PID
	if d.isAborted {
		killGroup(p.PID)
	}
}

func (d *driver) Heard(worker int, e event.Event) {
	switch e.Kind {
	case event.Failed:
		d.errors[worker] = e.Error
	case event.Fixed, event.Resizable, event.Listening:
		d.send(news{Kind: e.Kind, Worker: worker})
	}
}

func (d *driver) Ended(worker int, e agent.Event) {
	d.mu.Lock()
	delete(d.running, worker)
	d.mu.Unlock()

	n := news{Worker: worker, LacksMemory: e.End != nil && e.End.OOM}
	if e.Signal != 0 || e.Status != 0 || d.errors[worker] != "" {
		n.Failure = cmp.Or(d.errors[worker], "it has ended, "+launcher.DescribeExit(e))
	}
	d.send(n)
}

func (d *driver) send(n news) {
	_ = d.news.Encode(n) // if the check has gone, so has the input
}

// obey kills the workers whose numbers it reads, and all at the end of the input.
func (d *driver) obey(input *json.Decoder) {
	var worker int
	for input.Decode(&worker) == nil {
		d.mu.Lock()
		killGroup(d.running[worker])
		d.mu.Unlock()
	}
	d.abort()
}

// abort lets the launcher stop as on SIGTERM, so that it removes its files, but gives the workers no time.
func (d *driver) abort() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isAborted = true
	_ = syscall.Kill(os.Getpid(), syscall.SIGTERM) // this process exists
	for _, pid := range d.running {
		killGroup(pid)
	}
}

// killGroup kills a worker, with the processes that it has started.
func killGroup(pid int) {
	if pid > 1 {
		_ = syscall.Kill(-pid, syscall.SIGKILL) // it may have ended
	}
}
