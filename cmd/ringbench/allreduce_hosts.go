package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/ringrun/ringrun/bench"
	"github.com/ringrun/ringrun/cmd/internal/cluster"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/membership"
)

// Timing a collective on real hosts. The launcher starts this executable as its program, so the peers get the network,
// the encryption and the lanes of a training run, and the hosts need nothing installed.

// jobEnv is the variable that passes a launchedJob to the peers under the launcher.
const jobEnv = "RINGBENCH_JOB"

// A launchedJob is the line of JSON that bench.Serve reads.
type launchedJob struct {
	Peers int       `json:"peers"`
	Job   bench.Job `json:"job"`
}

// jobInput returns the input for bench.Serve. Under the launcher it fails if this host lacks the memory for the job.
func jobInput() (io.Reader, error) {
	line := os.Getenv(jobEnv)
	if line == "" {
		return os.Stdin, nil
	}

	var launched launchedJob
	if err := json.Unmarshal([]byte(line), &launched); err != nil || launched.Job.Sweep == nil {
		return nil, fmt.Errorf("%s holds no job: remove this variable", jobEnv)
	}
	peersHere, _ := strconv.Atoi(os.Getenv("LOCAL_WORLD_SIZE"))
	if err := checkMemory(max(peersHere, 1), launched.Job.Sweep.Sizes); err != nil {
		return nil, err
	}

	// Serve takes the end of its input for the end of its parent. Here the launcher's agent ends orphans.
	endless, _ := io.Pipe()
	return io.MultiReader(strings.NewReader(line+"\n"), endless), nil
}

// needsLauncher reports whether the sweep runs under ringrun: on named hosts, with options of ringrun, or on the nodes of
// a Slurm job.
func (s *sweep) needsLauncher(c *cli.Command, stderr io.Writer) (bool, error) {
	if c.Args().Present() && !strings.HasPrefix(c.Args().First(), "-") {
		return false, errNoOption(c.Args().First())
	}

	emulates := s.hosts > 0 || s.link != "" || s.netns != nil
	if c.IsSet("H") || c.Args().Present() {
		if emulates {
			return false, errors.New("-hosts, -link and -netns emulate hosts on this machine: leave them out with -H or options of ringrun")
		}
		return true, nil
	}

	nodes, _ := strconv.Atoi(os.Getenv("SLURM_JOB_NUM_NODES")) // 0 outside a job
	if nodes < 2 || emulates {
		return false, nil
	}
	if membership.SlurmStep(os.Getenv) != "" {
		fmt.Fprintln(stderr, "ringbench: under srun each task measures only its own node; to measure between the nodes, start ringbench without srun")
		return false, nil
	}
	return true, nil
}

func errNoOption(arg string) error {
	return fmt.Errorf("unexpected argument %q: this command takes only flags, and after -- options of ringrun", arg)
}

// A hostsResult is the result for one size, with the limit that the links set.
type hostsResult struct {
	bench.SizeResult
	On          []cluster.Host `json:"on,omitempty"`
	SlowestLink cluster.Link   `json:"slowest_link,omitzero"`
}

// writeRow writes the usual row with the algorithm, and compares what a host must send with the slowest link.
func (r hostsResult) writeRow(w io.Writer) {
	var row strings.Builder
	r.WriteRow(&row)
	fmt.Fprint(w, strings.TrimSuffix(row.String(), "\n"))

	if r.Algorithm != "" {
		fmt.Fprintf(w, "  %s", r.Algorithm)
	}
	if link := r.SlowestLink.Bandwidth; link > 0 && r.BusGBps > 0 {
		needed := 1e9 * r.AlgGBps * hostFactor(r.Collective, r.On)
		fmt.Fprintf(w, "  a host needs %s, %.2f of the link's %s", cluster.FormatRate(needed), needed/link, cluster.FormatRate(link))
	}
	fmt.Fprintln(w)
}

// hostFactor returns how many vectors the busiest host must send or receive in a collective, with any algorithm. It is
// to hosts what the factor of the bus bandwidth is to peers.
func hostFactor(collective string, hosts []cluster.Host) (most float64) {
	peers := 0
	for _, h := range hosts {
		peers += h.Slots
	}

	before := 0 // the ranks of earlier hosts
	for _, h := range hosts {
		own := float64(h.Slots) / float64(peers)
		switch collective {
		case "allreduce", "fused":
			return bench.BusFactor(len(hosts))
		case "broadcast", "reduce", "sendrecv":
			return 1
		case "scatter", "gather": // the first host has the root
			return 1 - own
		case "allgather", "reducescatter":
			most = max(most, 1-own)
		case "allgatherv": // the part of rank r is r+1 times as long as that of rank 0
			most = max(most, 1-float64(h.Slots*(2*before+h.Slots+1))/float64(peers*(peers+1)))
		case "alltoall":
			most = max(most, float64(h.Slots)*(1-own))
		}
		before += h.Slots
	}
	return most
}

// sweepOnHosts runs a sweep under the launcher, prints its results, and returns them.
func (p *program) sweepOnHosts(ctx context.Context, c *cli.Command, s *sweep) (results []bench.SizeResult, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "ringbench-hosts-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	files, err := p.examplePrograms(ctx, dir, nil)
	if err != nil {
		return nil, err
	}

	ringrun, options, peer := files["ringrun"], s.launcherOptions(c), []string{self, peerCommand}
	p.line.show("measuring the links")
	found, err := cluster.TakeSurvey(ctx, ringrun, slices.Concat(options, peer), p.line.above(p.stderr))
	if err != nil {
		return nil, err
	}
	if found.ProgramWords != len(peer) {
		return nil, errNoOption(options[len(options)+len(peer)-found.ProgramWords])
	}

	// The launcher's values count, since options after -- may have changed them.
	s.n, s.peer.Transport, s.peer.Codec = found.Workers, found.Transport, found.Codec
	if err := s.check(); err != nil {
		return nil, err
	}
	if !c.IsSet("max-foreign") {
		s.MaxForeign = math.MaxFloat32 // on a shared node there is always other load
	}

	on := found.Place(s.n)
	if !s.json {
		p.line.clear()
		s.writeHeader(p.stdout, cmp.Or(cluster.List(on), "this machine"), found.Links)
	}

	job, err := json.Marshal(launchedJob{s.n, bench.Job{Sweep: &s.Sweep}})
	if err != nil {
		return nil, err
	}
	args := slices.Concat(options, []string{"-restart", "never", "-log-format", "console", "-env", jobEnv + "=" + string(job)}, peer)
	err = p.followLauncher(ctx, ringrun, args, func(size bench.SizeResult) {
		results = append(results, size)
		r := hostsResult{size, on, found.Links.Slowest()}
		p.row(s.json, r, r.writeRow)
	})
	if err == nil && len(results) < len(s.Sizes) {
		err = fmt.Errorf("the run was stopped after %d of %d sizes", len(results), len(s.Sizes))
	}
	return results, err
}

// launcherOptions returns the options for ringrun. The user's own come last, so that they win.
func (s *sweep) launcherOptions(c *cli.Command) []string {
	// A benchmark gains nothing from noticing a loss quickly, and would fail if a busy peer were taken for lost.
	options := []string{"-silence", "10s"}
	for _, name := range []string{"H", "n", "transport", "codec"} {
		if c.IsSet(name) {
			options = append(options, "-"+name, fmt.Sprint(c.Value(name)))
		}
	}
	return append(options, c.Args().Slice()...)
}

// quotedLines is how many of the launcher's last lines an error quotes.
const quotedLines = 12

// followLauncher runs the launcher to its end, and passes on the results and the progress that its workers print.
func (p *program) followLauncher(ctx context.Context, ringrun string, args []string, report func(bench.SizeResult)) error {
	var said bytes.Buffer
	launcher := exec.CommandContext(ctx, ringrun, args...)
	launcher.Stderr = &said
	launcher.Cancel = func() error { return launcher.Process.Signal(syscall.SIGTERM) }
	launcher.WaitDelay = 30 * time.Second

	// A measured run ends with the first worker that fails. Nobody needs its counters here.
	launcher.Env = append(os.Environ(), event.TotalsFileEnv+"="+os.DevNull)

	stdout, err := launcher.StdoutPipe()
	if err != nil {
		return err
	}
	p.line.show("starting the peers")
	if err := launcher.Start(); err != nil {
		return err
	}

	var firstError string
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		var message struct {
			Result          bench.Result
			Progress, Error string
		}
		_, line, _ := bytes.Cut(lines.Bytes(), []byte("] ")) // the launcher puts the worker's number in front
		if json.Unmarshal(line, &message) != nil {
			continue
		}

		firstError = cmp.Or(firstError, message.Error)
		if message.Progress != "" {
			p.line.show(message.Progress)
		}
		if message.Result.Size != nil {
			report(*message.Result.Size)
		}
	}

	if err = launcher.Wait(); err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	lines := strings.Split(strings.TrimSpace(said.String()), "\n")
	return fmt.Errorf("%s\n%s", cmp.Or(firstError, "the run has failed"), strings.Join(lines[max(0, len(lines)-quotedLines):], "\n"))
}
