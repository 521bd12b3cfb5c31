package launcher

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
)

// Workers get the variables that torchrun sets, because scripts and their libraries read them. A script that calls
// torch.distributed or Horovod keeps this rank. The rank of any other peer changes during a run.

// place returns the RANK and the WORLD_SIZE of a worker, and whether it has them.
//
// A script that starts later gets a rank that no worker had before, so that it does not repeat what rank 0 does at its
// start. The workers of a launcher with -join have no rank unless it has a seat, since it cannot know which are taken.
func (p *pool) place(w *worker) (rank, size int, ok bool) {
	o := &p.opts
	rank, size = p.number(w), o.n
	if rank < 0 { // see nextEnv
		rank = o.n + w.number
	}

	switch {
	case o.seat.Size > 0 && !w.Newcomer:
		rank, size = o.seat.First+rank, o.seat.Size
	case o.seat.Size > 0 && o.script != nil:
		rank = o.seat.Size + (rank-o.n)*o.seat.Nodes + o.seat.Node
	case o.step == nil && len(o.join) > 0, w.Newcomer && o.script == nil:
		return 0, 0, false
	case o.step != nil:
		rank, size = rank*o.step.Size+o.step.Rank, o.step.Size
	}
	return rank, max(size, rank+1), true
}

// torchrunEnv returns those variables for a worker.
func (p *pool) torchrunEnv(w *worker) []string {
	rank, size, ok := p.place(w)
	env := []string{"LOCAL_RANK=" + strconv.Itoa(w.slot.local)}
	if !ok {
		return env
	}

	restarts := p.opts.restarts
	for before := w.after; before != nil; before = before.after {
		restarts++
	}
	beside := p.workersBeside(w)
	host, hosts := slices.Index(p.hosts, w.slot.host), len(p.hosts)
	if seat := p.opts.seat; seat.Size > 0 {
		host, hosts = seat.Node, seat.Nodes
	} else if step := p.opts.step; step != nil {
		host, _ = strconv.Atoi(os.Getenv("SLURM_NODEID"))
		hosts = max(len(step.Nodes()), 1)
	}

	env = append(env, "RANK="+strconv.Itoa(rank), "WORLD_SIZE="+strconv.Itoa(size))
	set := func(name string, value any) {
		given := slices.ContainsFunc(p.opts.env, func(v string) bool { return strings.HasPrefix(v, name+"=") })
		if !given {
			env = append(env, fmt.Sprintf("%s=%v", name, value))
		}
	}
	set("LOCAL_WORLD_SIZE", beside)
	set("GROUP_RANK", host)
	set("GROUP_WORLD_SIZE", hosts)
	set("ROLE_NAME", cmp.Or(p.opts.role, "default"))
	set("ROLE_RANK", rank)
	set("ROLE_WORLD_SIZE", size)
	set("MASTER_ADDR", p.masterAddr())
	set("MASTER_PORT", p.masterPort())
	set("TORCHELASTIC_RUN_ID", cmp.Or(p.opts.runID, p.opts.firstRun, p.cred.Run()))
	set("TORCHELASTIC_RESTART_COUNT", restarts)
	set("TORCHELASTIC_MAX_RESTARTS", p.opts.restartLimit())
	set("TORCHELASTIC_USE_AGENT_STORE", "False")
	set("TORCH_NCCL_ASYNC_ERROR_HANDLING", cmp.Or(os.Getenv("TORCH_NCCL_ASYNC_ERROR_HANDLING"), "1"))
	set("HOROVOD_RANK", rank)
	set("HOROVOD_SIZE", size)
	set("HOROVOD_LOCAL_RANK", w.slot.local)
	set("HOROVOD_LOCAL_SIZE", beside)
	set("HOROVOD_CROSS_RANK", host)
	set("HOROVOD_CROSS_SIZE", hosts)
	set("HOROVOD_HOSTNAME", w.slot.host.Name)
	return env
}

// workersBeside returns the number of workers on a worker's host, including that worker.
func (p *pool) workersBeside(w *worker) int {
	if step := p.opts.step; step != nil && p.opts.seat.Size == 0 { // the other tasks have launchers of their own
		return max(step.Size/max(len(step.Nodes()), 1), w.slot.local+1)
	}
	return len(w.slot.host.slots)
}

// restartLimit returns how often a worker may start again: with all ranks in a script for torchrun, and otherwise alone.
func (o *options) restartLimit() int {
	if o.hostRange != nil || (o.script != nil && !o.script.ImportsRingrun()) {
		return o.mostRestarts
	}
	return o.restart
}

// torchrunVariables returns the names of the variables from which torchrun would read options, such as PET_NNODES.
func torchrunVariables(env []string) (names []string) {
	for _, variable := range env {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "PET_") {
			names = append(names, name)
		}
	}
	return names
}

// masterAddr returns the name or the address of the host of rank 0.
func (p *pool) masterAddr() string {
	// With a roster, the host that the user has named may be lost.
	if named := cmp.Or(p.opts.masterHost, os.Getenv("MASTER_ADDR")); named != "" && p.opts.roster == nil {
		return named
	}

	if step := p.opts.step; step != nil && len(step.Nodes()) > 0 {
		return step.Nodes()[0]
	}

	if len(p.opts.join) > 0 {
		return cmp.Or(hosts.Of(p.opts.join)...)
	}

	first := p.workers[0].slot.host
	if first.conn != nil {
		if addr := cmp.Or(first.conn.Reached(p.conns)...); addr != "" {
			return addr
		}
	}
	if first.Local {
		return "127.0.0.1"
	}
	return first.Address()
}

// masterPort returns a port at which ringrun does not listen. Unless the user has named one it depends on the run, so
// that runs on one host rarely share it, and lies between torchrun's default and the ports that Linux assigns itself.
func (p *pool) masterPort() string {
	const count = 3000

	switch o := &p.opts; {
	case o.endpoint != "":
		return strconv.Itoa(o.masterPort + 1)
	case o.masterPort != 0:
		return strconv.Itoa(o.masterPort)
	}
	ofRun := defaultMasterPort + int(crc32.ChecksumIEEE([]byte(p.cred.Run()))%count)
	return cmp.Or(os.Getenv("MASTER_PORT"), strconv.Itoa(ofRun))
}

// hashSeedEnv gives the Python of all workers one seed for the hashes of strings. Otherwise each would order a set
// differently. It is a constant, so that it also holds for other launchers of the run, and after a checkpoint.
func hashSeedEnv() string {
	seed := os.Getenv("PYTHONHASHSEED")
	if seed == "" || seed == "random" {
		seed = "0"
	}
	return "PYTHONHASHSEED=" + seed
}
