package launcher

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ranks"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership"
)

// A pool is the job's bookkeeping of workers and hosts. It derives the workers' IDs and environment, tracks the
// addresses at which newcomers (workers that start later) can join, and writes the files through which
// ringrun status, logs and stop find the run. The job's other parts make all decisions.
type pool struct {
	opts       options
	system     system
	cred       runs.Credential
	out        *console.Printer
	driver     Driver
	timers     *timers
	ctx        context.Context // ends with the job
	background sync.WaitGroup  // goroutines that end with ctx

	hosts     []*hostSlots
	conns     []*agent.Conn // of hosts that have an agent
	workers   []*worker     // including those that have exited; change only with workersMu held
	workersMu sync.Mutex
	views     viewLog
	run       life.Run
	deaths    deaths

	checkpoints lastCheckpoints

	charter  jobs.Charter
	term     uint64 // greater than that of the job's earlier launchers; 0 if this one cannot start workers
	attached bool   // another launcher has started the job

	attachedAt   time.Time // when this launcher attached; zero if it has started the job
	inBackground bool      // see attachment
	detached     bool      // the workers keep running without this launcher
	withdrawal   withdrawal

	givenUpView   uint64        // see hasGivenUp
	reconnectedAt time.Time     // when a host last came back
	waited        time.Duration // for how long only hosts that are away have kept the job from ending

	untrained     bool // worker 0 has exited with status 0 without calling elastic.Run
	joinedRunDone bool // the run of -join has completed all its steps
	recorded      *int // the exit status of an earlier launcher; nil if none has seen the end

	addrs     []string      // of the peers in the newest view, or those to join
	addrsOf   uint64        // the number of that view
	toldAddrs []string      // the join addresses that were last sent to the agents
	firstTook time.Duration // from the start of the first worker until it listened

	recs     runs.Records
	unrecord []func() // each removes a record
	listing  bool     // the list of workers will be written soon
	listFile string   // "": none yet
}

// stopping reports whether the workers have been asked to end.
func (p *pool) stopping() bool { return p.run.Stopping }

// wasEnded reports whether the peers have been asked to end the run, as by ringrun stop. If only one was asked, and the
// others have gone on, that no longer counts.
func (p *pool) wasEnded() bool {
	return slices.ContainsFunc(p.workers, func(w *worker) bool {
		return w.Ends && w.Reason == life.Asked && p.views.trained <= w.LastView
	})
}

// add creates a worker for a slot, without starting it, and returns its number.
func (p *pool) add(s *slot) int {
	i := len(p.workers)
	s.taken = true
	w := &worker{id: membership.CredentialOf(p.cred.Secret).ID(p.newID(i, s.host.Host)), number: i, conn: s.host.conn, slot: s}
	s.worker = w
	p.workersMu.Lock()
	p.workers = append(p.workers, w)
	p.workersMu.Unlock()
	p.views.index[w.id] = i
	return i
}

func (p *pool) number(w *worker) int { return slices.Index(p.workers, w) }

// workerOfPeer returns the worker that has or had a peer ID, or nil.
func (p *pool) workerOfPeer(id string) *worker {
	i, isOurs := p.views.index[id]
	if !isOurs {
		return nil
	}
	return cmp.Or(p.views.former[id], p.workers[i])
}

// count returns how many workers are in one of these states.
func (p *pool) count(states ...life.State) (n int) {
	for _, w := range p.workers {
		if slices.Contains(states, w.State) {
			n++
		}
	}
	return n
}

func (p *pool) remaining() int { return p.count(life.Waiting, life.Running) }

// signal sends a signal to those of the given workers that still run.
func (p *pool) signal(s syscall.Signal, workers ...int) {
	for _, i := range workers {
		if w := p.workers[i]; w.State == life.Running {
			w.conn.Send(agent.Request{Signal: s, Only: []int{w.number}})
		}
	}
}

// sendAll sends a request to all agents.
func (p *pool) sendAll(r agent.Request) {
	for _, c := range p.conns {
		c.Send(r)
	}
}

// dropUnstarted gives up the workers that have not been started, and returns how many they are.
func (p *pool) dropUnstarted() (n int) {
	for _, w := range p.workers {
		if w.State == life.Waiting || w.State == life.Due {
			w.State = life.Dropped
			n++
		}
	}
	return n
}

// newID returns the peer ID for a worker: its number, so that IDs sort by it, and a random suffix. Newcomers
// get a longer suffix, since the group may have a peer of that number already.
func (p *pool) newID(i int, h hosts.Host) string {
	n, unique := p.opts.n, 2
	switch s := p.opts.step; {
	case p.opts.seat.Size > 0 && i < n && p.cred.Guest() == "":
		i, n = p.opts.seat.First+i, p.opts.seat.Size
	case s == nil && len(p.opts.join) > 0:
		return p.hostID(h) + "-" + runs.RandomHex(4)
	case i >= n:
		unique = 4
	case s != nil:
		i, n = s.Rank, s.Size
	}
	return fmt.Sprintf("p%0*d-%s", len(strconv.Itoa(n-1)), i, runs.RandomHex(unique))
}

// hostID returns a name based on the host, for a worker that joins another launcher's run: numbers would
// collide, since each launcher counts from 0. Further workers of that host get a numeric suffix.
func (p *pool) hostID(h hosts.Host) string {
	name := shortHostName(h)
	taken := slices.Clone(p.opts.there)
	for _, w := range p.workers {
		taken = append(taken, runs.ShortName(w.id))
	}
	unique := name
	for n := 1; slices.Contains(taken, unique); n++ {
		unique = fmt.Sprintf("%s.%d", name, n)
	}
	return unique
}

// shortHostName returns the name of a host in a form that fits into an ID.
func shortHostName(h hosts.Host) string {
	name := h.Address()
	if h.Local {
		name, _ = os.Hostname()
	}
	if first, _, _ := strings.Cut(name, "."); strings.Trim(first, "0123456789") != "" { // else it is an address
		name = first
	}
	const longest = 32
	name = proc.ShellSafe(name)
	return cmp.Or(strings.Trim(name[:min(len(name), longest)], "-."), "p")
}

// env returns the variables that a worker reads with elastic.FromEnv, except the bind address, which its agent
// adds. Workers on this host also inherit ringrun's environment; those on other hosts inherit that
// of a login there. All get the variables of -env.
func (p *pool) env(w *worker) []string {
	o := &p.opts
	c := o.worker
	m := &c.Membership
	m.ID, m.Run, m.Secret, m.Expect = w.id, p.cred.Run(), p.cred.Secret, 1 // a newcomer waits for no other peer
	if _, size, ok := p.place(w); ok && !w.Newcomer {
		m.Expect = size
	}
	if w.batch > 1 {
		m.Party = w.batch
	}
	if w.conn != nil && w.conn.Capacity.Processors > 0 {
		m.Crowding = p.workersOn(w.conn) / w.conn.Capacity.Processors
	}
	late := p.startupDelay(w.conn)
	if late > time.Second && len(o.join) == 0 {
		m.JoinWait = late // the founder is slowed down as much
	}
	if m.StartTimeout = 10000 * time.Hour; o.startWait > 0 {
		m.StartTimeout = o.startWait + late + time.Minute // so that the launcher's timeout fires first
	}
	if (o.isRestart() || o.hostRange != nil) && len(o.join) > 0 {
		m.JoinWait = m.StartTimeout // the founder's launcher starts again in its own time
	}
	c.Grace -= c.Grace / 10 // so that the worker gives up before it is killed
	if !o.hasMinSize && c.MinSize == 1 {
		c.MinSize = 0 // a run with named sets has another default
	}
	if c.Audit != "" {
		c.Audit += "-" + w.slot.host.entry.Label // each host records all steps
	}
	c.UI, c.Metrics = p.pages(w.slot)
	env := slices.Concat([]string{hashSeedEnv()}, o.env, p.placeEnv(w), o.recoverEnv(), c.Environ())
	env = append(env, ranks.GraceEnv+"="+o.rankGrace.String())
	if o.isMeasured() {
		env = append(env, measuredEnv()...)
	}
	if !o.detach && !p.charter.Detached {
		env = append(env, p.out.Environ()...)
	}
	return env
}

// nextEnv returns agent.Start.NextEnv for a worker.
func (p *pool) nextEnv(w *worker) []string {
	if p.opts.restart == 0 {
		return nil
	}
	return p.env(&worker{Worker: life.Worker{Newcomer: true}, number: w.number, slot: w.slot, conn: w.conn, after: w})
}

// pageServers is how many workers stand by to serve the page of -ui.
const pageServers = 8

// pages returns the addresses at which the worker of a slot serves the page of -ui and its metrics. The
// page is served on the first host alone, by one of its first workers; each slot has metrics of its own,
// at the ports that follow the one given.
func (p *pool) pages(s *slot) (ui, metrics string) {
	c := &p.opts.worker
	if s.host == p.hosts[0] && s.local < pageServers {
		ui = c.UI
	}
	if c.Metrics != "" {
		host, port, _ := net.SplitHostPort(c.Metrics) // it was parsed
		n, _ := strconv.Atoi(port)
		metrics = net.JoinHostPort(host, strconv.Itoa(n+s.local))
	}
	return ui, metrics
}

// slowest caps how much of the first worker's startup counts as CPU time. The rest may have been waiting,
// which workers do in parallel.
const slowest = 2 * time.Second

// startupDelay estimates how much longer a worker takes to start because it shares its host's processors
// with other workers, each of which needs as long as the first one did.
func (p *pool) startupDelay(c *agent.Conn) time.Duration {
	if c == nil {
		return 0
	}
	late := proc.CrowdingOn(c.Capacity.Processors, p.workersOn(c))
	return time.Duration(float64(late) * max(1, min(p.firstTook, slowest).Seconds()/proc.PerWorker.Seconds()))
}

// workersOn counts the workers of a host that run or are about to.
func (p *pool) workersOn(c *agent.Conn) int {
	n := 0
	for _, w := range p.workers {
		if w.conn == c && (w.State == life.Running || w.State == life.Waiting) {
			n++
		}
	}
	return n
}

// maxStartupDelay returns the greatest startupDelay of any host.
func (p *pool) maxStartupDelay() (late time.Duration) {
	for _, c := range p.conns {
		late = max(late, p.startupDelay(c))
	}
	return late
}

// byAddr returns the workers by the address at which they have listened. A replacement hides the worker
// whose address it has inherited.
func (p *pool) byAddr() map[string]*worker {
	at := map[string]*worker{}
	for _, w := range p.workers {
		if other := at[w.Addr]; w.Addr != "" && (other == nil || other.State != life.Running) {
			at[w.Addr] = w
		}
	}
	return at
}

// joinAddrs returns the addresses of the peers that can admit a newcomer, as far as the launcher knows.
func (p *pool) joinAddrs() []string {
	if p.hasGivenUp() {
		return nil
	}

	open := map[string]bool{}
	for _, addr := range p.addrs {
		open[addr] = true
	}
	for addr, w := range p.byAddr() {
		open[addr] = w.State == life.Running && (w.Joined || !w.Newcomer) && !p.views.finished[w.id] && !p.isLeftOut(w)
	}
	maps.DeleteFunc(open, func(_ string, is bool) bool { return !is })
	return slices.Sorted(maps.Keys(open))
}

// bestJoinAddrs returns those of joinAddrs whose peers are in a view, or all if none of these can be dialed.
func (p *pool) bestJoinAddrs() []string {
	all, ours := p.joinAddrs(), p.byAddr()
	in := slices.DeleteFunc(slices.Clone(all), func(addr string) bool { return ours[addr] != nil && !ours[addr].Joined })
	if !slices.ContainsFunc(in, dialable) {
		return all
	}
	return in
}

// sendJoinAddrs sends the join addresses, if they have changed, to the agents of workers that have not
// joined yet: the peers may change while a program loads its data.
func (p *pool) sendJoinAddrs() {
	addrs := p.bestJoinAddrs()
	if len(addrs) == 0 || slices.Equal(addrs, p.toldAddrs) {
		return
	}
	p.toldAddrs = addrs
	for _, c := range p.conns {
		if slices.ContainsFunc(p.workers, func(w *worker) bool { return w.conn == c && w.State == life.Running && !w.Joined }) {
			c.Send(agent.Request{JoinAddrs: sampleAddrs(addrs)})
		}
	}
}

// listEvery is the shortest interval between two writes of the list of workers.
const listEvery = 200 * time.Millisecond

// listWorkers schedules writeList, from which other commands learn of the workers, and sendJoinAddrs.
func (p *pool) listWorkers() {
	if p.listing || p.detached {
		return
	}
	p.listing = true
	p.timers.after(listEvery, func() {
		p.listing = false
		p.writeList(proc.Identify(os.Getpid()))
		p.sendJoinAddrs()
	})
}

// writeList writes the file that lists the running workers. Errors are ignored: other commands can do without it.
func (p *pool) writeList(launcher proc.Process) {
	if p.detached || len(p.recs.Dirs) == 0 {
		return
	}
	host, _ := os.Hostname()
	list := runs.WorkerList{Secret: p.cred.Secret, Host: host, Boot: blackbox.Boot(), Launcher: launcher}
	for i, w := range p.workers {
		if w.State != life.Running {
			continue
		}
		entry := runs.Worker{Worker: i, ID: w.id, Addr: w.Addr, Began: w.began}
		if w.conn.Host.Local {
			entry.Process = w.process
		} else {
			entry.Host = w.conn.Host.Name
		}
		list.Workers = append(list.Workers, entry)
	}
	if p.listFile == "" {
		p.listFile = p.recs.ListFile(p.cred.Run())
	}
	if p.listFile != "" { // else the secret would pass through the current folder
		_ = list.Write(p.listFile)
	}
}

// record stores the run's secret under a worker's address, so that this user's other commands can connect.
func (p *pool) record(w *worker) {
	remove, err := p.recs.Put(w.Addr, p.cred.Secret)
	if err != nil {
		if !p.run.Founded {
			p.out.Note("the secret of this run cannot be recorded here, so -join will need it from -secret-file or RINGRUN_SECRET: %v", err)
		}
		return
	}
	if w.forget != nil {
		w.forget() // it has rejoined at another address
	}
	w.forget = sync.OnceFunc(remove)
	p.unrecord = append(p.unrecord, w.forget)
}

// removeRecords undoes record for all workers.
func (p *pool) removeRecords() {
	for _, remove := range p.unrecord {
		remove()
	}
	p.unrecord = nil
}
