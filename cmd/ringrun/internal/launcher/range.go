package launcher

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ranks"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/rendezvous"
	"github.com/urfave/cli/v3"
)

// With -nnodes MIN:MAX, a script with fixed ranks starts again whenever its hosts change. Each start, a round, is one job.
// This file has what is common to the two ways of choosing the hosts of a round:
//
//	range_nodes.go  each host has a launcher, and these agree
//	range_list.go   one launcher has a list of hosts

// A hostRange is the options of such a run.
type hostRange struct {
	rendezvous.Rules

	// isHost is is_host of -rdzv-conf, which overrides whether the endpoint is on this host. It is nil if not given.
	isHost *bool
}

// The defaults of torchrun.
const (
	defaultLastCall    = 30 * time.Second
	defaultJoinTimeout = 10 * time.Minute
)

// leastHostSilence is the shortest -silence that applies between launchers.
const leastHostSilence = 2 * time.Second

// notForRange is the refusal of a program whose peers come and go by themselves.
const notForRange = "-nnodes MIN:MAX restarts a script with fixed ranks, but the workers of this program can join and leave " +
	"without a restart: use -H or -join, with -min-n and -max-n"

// parseRange is the rest of parseTorchrun for a range of hosts. hasList is set if this launcher starts all workers.
func (o *options) parseRange(c *cli.Command, hasList bool) error {
	for _, name := range []string{"join", "detach", "min-n", "max-n"} {
		if c.IsSet(name) {
			return console.Usagef("-%s cannot be used with -nnodes %d:%d, whose launchers choose the hosts and restart the ranks: leave one of them out", name, o.nodes, o.mostNodes)
		}
	}
	switch {
	case o.wantsElastic:
		return console.Usagef(notForRange)
	case hasList && c.IsSet("n"):
		return console.Usagef("-n cannot be used with -nnodes %d:%d, because the number of workers follows the hosts: use -nproc-per-node", o.nodes, o.mostNodes)
	case hasList && o.hostsFrom == "" && len(o.hosts) < o.nodes:
		return console.Usagef("-nnodes %d:%d needs %[1]d hosts, but the list has only %[3]d", o.nodes, o.mostNodes, len(o.hosts))
	case !hasList && o.endpoint == "" && o.masterHost == "" && o.step != nil && o.step.Size > 1:
		return console.Usagef("-nnodes %d:%d under srun needs -rdzv-endpoint, with the name of one of the nodes", o.nodes, o.mostNodes)
	}

	r := &hostRange{Rules: rendezvous.Rules{
		Least: o.nodes, Most: o.mostNodes, MostRestarts: o.mostRestarts,
		LastCall: defaultLastCall, JoinTimeout: defaultJoinTimeout, Silence: max(ranks.Silence(o.worker), leastHostSilence),
	}}
	for _, list := range o.rdzvConf {
		for pair := range strings.SplitSeq(list, ",") {
			if err := r.configure(pair); err != nil {
				return console.Usagef("-rdzv-conf %s: %w", pair, err)
			}
		}
	}

	// Each round gives out the ranks anew, and no worker is replaced alone.
	o.hostRange = r
	o.step = nil
	o.node = -1
	o.restart = 0
	if hasList {
		o.endpoint = ""
		return nil
	}

	if err := o.parseEndpoint(); err != nil {
		return err
	}
	if o.port != 0 && within(o.masterPort, ":"+strconv.Itoa(o.port), o.n) {
		return console.Usagef("-port %d: the launchers listen at port %d of -rdzv-endpoint, so the workers need other ports", o.port, o.masterPort)
	}
	return nil
}

// configure applies one KEY=VALUE of -rdzv-conf. The keys that it ignores tune torchrun's store and heartbeats.
func (r *hostRange) configure(pair string) error {
	key, value, hasValue := strings.Cut(pair, "=")
	key = strings.TrimSpace(key)
	value = strings.ToLower(strings.TrimSpace(value))
	timeouts := map[string]*time.Duration{"last_call_timeout": &r.LastCall, "join_timeout": &r.JoinTimeout}

	switch {
	case key != "" && !hasValue:
		return errors.New("expected KEY=VALUE")
	case timeouts[key] != nil:
		seconds, err := strconv.ParseUint(value, 10, 31)
		if err != nil || (seconds == 0 && key == "join_timeout") {
			return errors.New("expected a positive whole number of seconds")
		}
		*timeouts[key] = time.Duration(seconds) * time.Second
	case key == "is_host":
		r.isHost = new(slices.Contains([]string{"1", "true", "t", "yes", "y"}, value))
		if !*r.isHost && !slices.Contains([]string{"0", "false", "f", "no", "n"}, value) {
			return errors.New("expected true or false")
		}
	}
	return nil
}

// A roundEnd is the result of a job with a range of hosts that has ended unfinished, unless a signal has ended it.
type roundEnd struct {
	rendezvous.Result
	wasRecalled bool // options.recalls has ended it
	next        attempt
}

func (e roundEnd) Error() string { return e.Cause }

// endRound returns the result of a job with a range of hosts that has ended with err.
func (j *job) endRound(err error) error {
	if j.shutdown.stopSignal != 0 || err == nil {
		return err
	}

	end := roundEnd{wasRecalled: j.shutdown.wasRecalled, next: j.nextAttempt()}
	end.Outcome = rendezvous.Aborted
	switch {
	case j.shutdown.failure == notForRange:
		end.Cause = "the program cannot run with -nnodes MIN:MAX"
	case slices.ContainsFunc(j.workers, func(w *worker) bool { return w.Ends && w.Reason == life.Asked }):
		end.Cause = "the run was asked to stop, and is unfinished"
	case !j.judge.isOutcomeKnown:
		end.Cause = "the ranks do not start again, because the old ones may still be training"
	default:
		end.Outcome = rendezvous.Failed
		end.Cause = cmp.Or(j.shutdown.failure, "a rank has failed")
	}
	return end
}

// recall ends the round for a reason from outside the job.
func (sd *shutdown) recall(why string) {
	// Ranks that have passed their last collective are about to finish.
	if !sd.stopping() && !sd.run.Over {
		sd.wasRecalled = true
		sd.fail("%s", why)
	}
}

// checkRange refuses a program that turns out not to have fixed ranks.
func (sd *shutdown) checkRange() {
	if sd.opts.hostRange != nil && !sd.run.Fixed {
		sd.fail(notForRange)
	}
}

// excuseUntrained counts a worker as finished if its program has nothing to train, as with --help. Only the launcher of
// rank 0 would otherwise see that, and the others would have all ranks restarted.
func (p *pool) excuseUntrained(w *worker) {
	if p.opts.hostRange != nil && w.State == life.Deserted && !p.run.Fixed {
		w.State = life.Finished
		p.untrained = true
	}
}

// tellRound announces a round. isAgain is set if it is not the run's first.
func (o *options) tellRound(out *console.Printer, ranks, hosts int, isAgain bool) {
	text := fmt.Sprintf("starting %s on %s", console.Count(ranks, "rank"), console.Count(hosts, "host"))
	if isAgain {
		text += fmt.Sprintf("; they keep only what the script itself has saved (%d of %s used)", o.restarts, console.Count(o.mostRestarts, "restart"))
	}
	out.Note("%s", text)
}
