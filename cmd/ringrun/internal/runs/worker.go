package runs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership"
)

// Two files in which a launcher publishes its state: the WorkerList, for commands on the same host, and
// the file of a SlurmStep, for the other launchers of an srun.

// A WorkerList is a launcher's or an agent's list of its workers, stored beside the Records. Commands such as status and
// stop need it for workers that cannot be asked: those that have not joined yet, and those that hang.
type WorkerList struct {
	Secret   []byte       `json:"secret"`
	Host     string       `json:"host"`
	Boot     string       `json:"boot"`
	Launcher proc.Process `json:"launcher"` // zero in an agent's list, and after -detach
	Workers  []Worker     `json:"workers"`
}

// A Worker is one worker that has not ended, as far as its launcher knows.
type Worker struct {
	Worker int       `json:"worker"`
	ID     string    `json:"id"`
	Host   string    `json:"host,omitempty"` // where it runs; "": here
	Addr   string    `json:"addr,omitempty"` // where it listens; "": it does not yet
	Began  time.Time `json:"began"`
	proc.Process
}

const listSuffix = ".crew"

// ListFile creates an empty file for a list in the first writable folder, and returns its name, or "".
func (r Records) ListFile(run string) string {
	return ownfiles.Get(func() string { return r.createList(run) })
}

func (r Records) createList(run string) string {
	for _, d := range r.Dirs {
		if privateFolder(d) == nil {
			f, err := os.CreateTemp(d, run+"-*"+listSuffix)
			if err == nil {
				f.Close()
				return f.Name()
			}
		}
	}
	return ""
}

// Write replaces the file atomically.
func (c WorkerList) Write(name string) error {
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return ownfiles.Do(func() error { return WriteFile(name, text) })
}

// lists returns the lists of the live runs started on this host, and removes stale ones.
func (r Records) lists() (all []WorkerList) {
	own, _ := os.Hostname()
	for _, dir := range r.Dirs {
		names, _ := filepath.Glob(filepath.Join(dir, "*"+listSuffix))
		for _, name := range names {
			var c WorkerList
			text, err := os.ReadFile(name)
			if err != nil || len(text) == 0 || json.Unmarshal(text, &c) != nil {
				continue // incomplete
			}

			// Another name is that of a host that shares the folder, or the one that this host had earlier.
			c = c.present()
			isLive := c.Boot == blackbox.Boot() && (len(c.Workers) > 0 || c.Launcher.Lives())
			if isLive {
				all = append(all, c)
			} else if c.Host == own {
				os.Remove(name)
			}
		}
	}
	return all
}

// present returns the list without the workers that have ended. Workers on other hosts count as alive
// while the launcher is.
func (c WorkerList) present() WorkerList {
	led := c.Launcher.Lives()
	c.Workers = slices.DeleteFunc(slices.Clone(c.Workers), func(w Worker) bool {
		if w.Host != "" {
			return !led
		}
		return c.Boot != blackbox.Boot() || !w.Lives()
	})
	return c
}

// End sends a signal to the worker's process group.
func (w Worker) End(s syscall.Signal) {
	if w.Lives() {
		_ = syscall.Kill(-w.PID, s)
	}
}

// Is reports whether a peer is this worker.
func (w Worker) Is(p elastic.StatusPeer) bool { return p.ID == w.ID || p.Addr == w.Addr }

// Launchers returns the launchers of the run that live on this host.
func (a *Client) Launchers() (all []proc.Process) {
	for _, c := range a.recs.lists() {
		if a.isOf(c.Secret) && c.Launcher.Lives() {
			all = append(all, c.Launcher)
		}
	}
	return all
}

const (
	meetWait   = 10 * time.Minute       // timeout for task 0's file; its node may not be ready
	meetLate   = 30 * time.Second       // delay before a notice about the wait
	meetCheck  = 100 * time.Millisecond // polling interval: a network file system sends no events
	meetMisses = 20                     // consecutive misses after which a file counts as removed
)

// A SlurmStep is this process's part of "srun ringrun PROG". Slurm starts one launcher per task, each runs
// one worker, and task 0 founds the group. The others read its address and secret from a private file in
// the job's submit folder, which all nodes share. Task 0 first writes the file without an address, to show
// that the folder is shared, because building the program and loading data may take long.
type SlurmStep struct {
	Rank, Size int
	nodes      []string
	file       string
}

// FindStep reads the Slurm step from the environment. It returns nil outside a step, or if that has one task.
func FindStep(getenv func(string) string) (*SlurmStep, error) {
	job, id := getenv("SLURM_JOB_ID"), membership.SlurmStep(getenv)
	if job == "" || id == "" {
		return nil, nil
	}
	tasks := cmp.Or(getenv("SLURM_STEP_NUM_TASKS"), getenv("SLURM_NTASKS"))
	size, err1 := strconv.Atoi(tasks)
	rank, err2 := strconv.Atoi(getenv("SLURM_PROCID"))
	if err := errors.Join(err1, err2); err != nil || rank < 0 || rank >= size {
		return nil, fmt.Errorf("SLURM_PROCID of Slurm step %s.%s is %q, expected a number below the step's task count, %q",
			job, id, getenv("SLURM_PROCID"), tasks)
	}
	if size == 1 {
		return nil, nil
	}
	nodes, err := hosts.ExpandNodes(getenv("SLURM_STEP_NODELIST"))
	if err != nil {
		return nil, fmt.Errorf("SLURM_STEP_NODELIST of Slurm step %s.%s: %w", job, id, err)
	}
	name := fmt.Sprintf(".ringrun-%s.%s", proc.ShellSafe(job), proc.ShellSafe(id))
	if n := getenv("SLURM_RESTART_COUNT"); n != "" { // a job that is requeued keeps its numbers
		name += "." + proc.ShellSafe(n)
	}
	file, err := filepath.Abs(filepath.Join(cmp.Or(getenv("SLURM_SUBMIT_DIR"), "."), name))
	return &SlurmStep{Rank: rank, Size: size, nodes: nodes, file: file}, err
}

// Nodes returns the hosts of the step.
func (s *SlurmStep) Nodes() []string { return s.nodes }

// Others returns the other hosts of the step.
func (s *SlurmStep) Others() []string {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(n string) bool { return hosts.IsLocal(hosts.Host{Name: n}) })
}

// Tell writes task 0's file, for which the other tasks wait; remove deletes it. addr is empty at first.
func (s *SlurmStep) Tell(addr string, secret []byte) (remove func(), err error) {
	text, _ := json.Marshal(record{Addr: addr, Secret: secret}) // of strings and bytes
	return func() { os.Remove(s.file) }, WriteFile(s.file, append(text, '\n'))
}

// Meet waits for task 0's address: up to meetWait for its file to appear, and then as long as the file exists.
func (s *SlurmStep) Meet(ctx context.Context, note func(string, ...any)) (record, error) {
	began, seen, told, missed := time.Now(), false, false, 0
	for {
		rec, err := s.read()
		switch waited := time.Since(began); {
		case err == nil && rec.Addr != "":
			return rec, nil
		case err == nil:
			seen, missed = true, 0
		case !errors.Is(err, fs.ErrNotExist):
			return rec, fmt.Errorf("the record of Slurm's task 0: %w", err)
		case seen:
			if missed++; missed == meetMisses {
				return rec, errors.New("task 0 of the Slurm step has ended before other tasks could join it")
			}
		case waited >= meetWait:
			return rec, fmt.Errorf("task 0 of the Slurm step has not written %s within %v: is that directory shared by all nodes?", s.file, meetWait)
		case waited >= meetLate && !told:
			told = true
			note("task 0 of the Slurm step has not written %s within %v: its node is not ready, or that directory is not shared by all nodes", s.file, meetLate)
		}
		if err := proc.Sleep(ctx, meetCheck); err != nil {
			return rec, err
		}
	}
}

// read reads task 0's file, which must belong to this user.
func (s *SlurmStep) read() (rec record, err error) {
	f, err := os.Open(s.file)
	if err != nil {
		return rec, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return rec, err
	}
	if owner, ok := st.Sys().(*syscall.Stat_t); ok && int(owner.Uid) != os.Getuid() {
		return rec, fmt.Errorf("%s belongs to another user", s.file)
	}
	return rec, json.NewDecoder(f).Decode(&rec)
}
