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
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
	"github.com/ringrun/ringrun/membership"
)

// A WorkerList is what a launcher knows of its workers, in a file beside the records. Commands such as
// status and stop need it for workers that cannot be asked: one that has not joined has no address yet,
// and one that hangs does not answer.
type WorkerList struct {
	Secret   []byte       `json:"secret"`
	Host     string       `json:"host"`
	Boot     string       `json:"boot"`
	Launcher proc.Process `json:"launcher"` // zero: the run goes on without it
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

// ListFile returns a new name for a list, in the first folder of the records that can be written.
func (r Records) ListFile(run string) string {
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
	return WriteFile(name, text)
}

// lists returns the lists of all runs that were started here and go on, and removes stale ones.
func (r Records) lists() (all []WorkerList) {
	own, _ := os.Hostname()
	for _, dir := range r.Dirs {
		names, _ := filepath.Glob(filepath.Join(dir, "*"+listSuffix))
		for _, name := range names {
			var c WorkerList
			text, err := os.ReadFile(name)
			if err != nil || len(text) == 0 || json.Unmarshal(text, &c) != nil || c.Host != own {
				continue // it is being made, or of another host that shares the folder
			}
			if c = c.present(); len(c.Workers) == 0 && !c.Launcher.Lives() {
				os.Remove(name)
				continue
			}
			all = append(all, c)
		}
	}
	return all
}

// present leaves out the workers that are known to have ended. Workers on other hosts count as long as the
// launcher lives.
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

// End sends a signal to the worker and all that it has started in its group.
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
		if string(c.Secret) == string(a.Credential.Secret) && c.Launcher.Lives() {
			all = append(all, c.Launcher)
		}
	}
	return all
}

const (
	meetWait  = 10 * time.Minute       // for the file of task 0, whose node may not be ready
	meetLate  = 30 * time.Second       // until it is said what is awaited
	meetCheck = 100 * time.Millisecond // between two looks: a network file system sends no events
	meetLooks = 20                     // that must miss a file that was there before it counts as gone
)

// A SlurmStep is this process's part of "srun ringrun PROG": Slurm starts one
// launcher for each task, each runs one worker, and the first founds the group.
// The others learn address and secret from a file in the folder that the job was
// submitted from, which only this user can read and all nodes share. It is there from
// the start, without an address, so that they know that the folder is the right one:
// the founder may be built, and read its data, for long.
type SlurmStep struct {
	Rank, Size int
	nodes      []string
	file       string
}

// FindStep returns nil outside of a step, and in one of a single task.
func FindStep(getenv func(string) string) (*SlurmStep, error) {
	job, id := getenv("SLURM_JOB_ID"), membership.SlurmStep(getenv)
	if job == "" || id == "" {
		return nil, nil
	}
	tasks := cmp.Or(getenv("SLURM_STEP_NUM_TASKS"), getenv("SLURM_NTASKS"))
	size, err1 := strconv.Atoi(tasks)
	rank, err2 := strconv.Atoi(getenv("SLURM_PROCID"))
	if err := errors.Join(err1, err2); err != nil || rank < 0 || rank >= size {
		return nil, fmt.Errorf("SLURM_PROCID of Slurm step %s.%s is %q, want a number below that of its tasks, %q",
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

// Others returns the other hosts of the step.
func (s *SlurmStep) Others() []string {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(n string) bool { return hosts.IsLocal(hosts.Host{Name: n}) })
}

// Tell writes the founder's record, for which the other tasks wait; remove undoes it. Without an address
// it announces that there will be one.
func (s *SlurmStep) Tell(addr string, secret []byte) (remove func(), err error) {
	text, _ := json.Marshal(record{Addr: addr, Secret: secret}) // of strings and bytes
	return func() { os.Remove(s.file) }, WriteFile(s.file, append(text, '\n'))
}

// Meet waits for the founder's address: up to meetWait for its file to appear, and then as long as the
// file is there.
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
			if missed++; missed == meetLooks {
				return rec, errors.New("task 0 of the Slurm step has ended before anybody could join it")
			}
		case waited >= meetWait:
			return rec, fmt.Errorf("task 0 of the Slurm step has not written %s within %v: is that folder shared by all nodes?", s.file, meetWait)
		case waited >= meetLate && !told:
			told = true
			note("task 0 of the Slurm step has not written %s within %v: its node is not ready, or that folder is not shared by all nodes", s.file, meetLate)
		}
		if err := proc.Sleep(ctx, meetCheck); err != nil {
			return rec, err
		}
	}
}

// read returns the record, if there is one of this user.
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
