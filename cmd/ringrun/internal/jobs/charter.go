// Package jobs lets a launcher find a job again: the workers that one ringrun command has started, on all their hosts.
//
// Each host of a job, and that of its launcher, has a folder for it in ~/.local/state/ringrun/jobs:
//
//	JOB/charter.json     what a launcher needs to follow the job
//	JOB/finished         a worker here has seen the end of the training
//	JOB/collected        a launcher has reported the job's status, or was killed
//	JOB/host-LABEL/      the Post of an agent: its lock, its port and its journal
//
// Hosts may share the folder. The run's secret and the workers' environment are only in the memory of live agents.
package jobs

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
)

// Format numbers the form of charters, of journals and of the messages between launchers and agents. A launcher
// attaches only to a job of its own format.
const Format = 1

// A Charter describes a job. Its launcher gives each agent a copy.
type Charter struct {
	Format int       `json:"format"`
	ID     string    `json:"id"` // "": the job has no folders, and cannot be attached to
	Run    string    `json:"run"`
	Key    []byte    `json:"key"` // see KeyOf
	Began  time.Time `json:"began"`
	Origin string    `json:"origin"` // the host name of the first launcher

	// OriginHardware is the Hardware of that host.
	OriginHardware string `json:"origin_hardware,omitempty"`

	// Checkpoint is the absolute path of -checkpoint, and Command is a hash of the command line. By these a command
	// recognises the job that it has started before.
	Checkpoint string `json:"checkpoint,omitempty"`
	Command    string `json:"command,omitempty"`

	Rules    Rules  `json:"rules"`
	Detached bool   `json:"detached,omitempty"`
	Hosts    []Host `json:"hosts"`
	Revision int    `json:"revision"` // counts the changes of Detached and Hosts

	// Options are the launcher's options for following the job. Private has those for starting workers, among them the
	// secret, and is never written to a disk.
	Options json.RawMessage `json:"options,omitempty"`
	Private json.RawMessage `json:"private,omitempty"`
}

// Rules are the options that an agent follows without a launcher.
type Rules struct {
	Restart   int           `json:"restart"`
	StartWait time.Duration `json:"start_wait"`
	GiveUp    time.Duration `json:"give_up"`
	Lease     time.Duration `json:"lease"` // 0: silence does not end the workers

	// These are the values of -pause-timeout and -step-timeout; 0 is no limit.
	PauseTimeout time.Duration `json:"pause_timeout,omitempty"`
	StepTimeout  time.Duration `json:"step_timeout,omitempty"`

	// AwaitsMajority exempts workers that lack a majority from GiveUp.
	AwaitsMajority bool `json:"awaits_majority,omitempty"`
}

// A Host is one host of a job.
type Host struct {
	Label    string `json:"label"` // unique in the job, also if a host is removed and added again
	Name     string `json:"name"`  // for ssh
	Machine  string `json:"machine,omitempty"`
	Hardware string `json:"hardware,omitempty"`
	IsOrigin bool   `json:"is_origin,omitempty"`
	SlurmJob string `json:"slurm_job,omitempty"` // in which srun reaches it
	Gone     bool   `json:"gone,omitempty"`      // -hosts-from no longer lists it
	Places   []int  `json:"places"`              // the local ranks of its slots

	// These are copies from the connection to its last agent; see agent.Conn. Machine is empty if it never had one.
	Prog string          `json:"prog,omitempty"`
	Data remote.Delivery `json:"data,omitzero"`
	At   paths.Address   `json:"at,omitzero"`
	Own  string          `json:"own,omitempty"`
}

// KeyOf derives from a run's secret the key with which launchers and agents authenticate each other.
func KeyOf(secret []byte) []byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte("ringrun attach"))
	return mac.Sum(nil)
}

var plainName = regexp.MustCompile(`^\w[\w.-]*$`)

// Check returns an error unless a charter from a file or another host is safe to use.
func (c Charter) Check() error {
	if c.Format != Format {
		return fmt.Errorf("run %s was started by another version of ringrun: use that version", c.Run)
	}
	if !plainName.MatchString(c.ID) || !plainName.MatchString(c.Run) || len(c.Hosts) == 0 {
		return fmt.Errorf("the record of run %q is damaged", c.Run)
	}

	for _, h := range c.Hosts {
		isOption := strings.HasPrefix(h.Name, "-") || strings.HasPrefix(h.Machine, "-")
		if h.Label == "" || strings.Trim(h.Name, ".") == "" || isOption || len(h.Places) > hosts.MaxWorkers {
			return fmt.Errorf("the record of run %s is damaged at host %q", c.Run, h.Name)
		}
	}
	return nil
}

const charterFile = "charter.json"

// Save writes the charter into the job's folder on this host, unless that has a later revision.
func (c Charter) Save() error {
	c.Hosts = slices.Clone(c.Hosts) // the write may outlast this call
	return ownfiles.Do(c.save)
}

func (c Charter) save() error {
	dir, err := c.Folder()
	if err != nil {
		return err
	}
	old, err := readCharter(dir)
	if err == nil && old.Revision >= c.Revision {
		return nil
	}
	if err != nil {
		prune()
	}

	c.Private = nil
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	if err := xdg.Make(dir); err != nil {
		return err
	}
	return runs.WriteFile(filepath.Join(dir, charterFile), text)
}

// A Mark is a fact about a job that is known without reading its journals.
type Mark string

// The package comment explains the marks.
const (
	Finished  Mark = "finished"
	Collected Mark = "collected"
)

// Mark records a fact in the job's folder on this host, if it has one.
func (c Charter) Mark(m Mark) {
	if dir, err := c.Folder(); err == nil {
		name := filepath.Join(dir, string(m))
		_ = ownfiles.Do(func() error { return os.WriteFile(name, nil, 0o600) }) // other hosts have the mark too
	}
}

func (c Charter) has(m Mark) bool {
	dir, err := c.Folder()
	if err == nil {
		_, err = os.Stat(filepath.Join(dir, string(m)))
	}
	return err == nil
}

// Folder returns the path of the job's folder on this host.
func (c Charter) Folder() (string, error) {
	if !plainName.MatchString(c.ID) {
		return "", errors.New("the job keeps no files")
	}
	dir, err := root()
	return filepath.Join(dir, c.ID), err
}

func root() (string, error) {
	state, err := xdg.State()
	return filepath.Join(state, "ringrun", "jobs"), err
}

func readCharter(dir string) (c Charter, err error) {
	text, err := os.ReadFile(filepath.Join(dir, charterFile))
	if err == nil {
		err = json.Unmarshal(text, &c)
	}
	return c, err
}

// charters returns the jobs that have a folder on this host, the newest first.
func charters() (all []Charter) {
	dir, err := root()
	if err != nil {
		return nil
	}

	entries, _ := os.ReadDir(dir) // there may have been no job yet
	for _, entry := range entries {
		if c, err := readCharter(filepath.Join(dir, entry.Name())); err == nil && c.ID == entry.Name() {
			all = append(all, c)
		}
	}
	slices.SortFunc(all, func(a, b Charter) int { return b.Began.Compare(a.Began) })
	return all
}

// A host keeps the folders of so many collected jobs, and of so many others.
const (
	keptCollected = 10
	keptOthers    = 50
)

// prune removes the folders of old jobs that have no agent.
func prune() {
	room := map[bool]int{true: keptCollected, false: keptOthers}
	for _, c := range charters() {
		isCollected := c.has(Collected)
		room[isCollected]--
		if room[isCollected] > 0 || slices.ContainsFunc(c.posts(), mayBeHeld) {
			continue
		}
		if dir, err := c.Folder(); err == nil {
			_ = os.RemoveAll(dir) // the next job tries again
		}
	}
}
