package agent

import (
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/paths"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// The protocol between the launcher and an agent is JSON, one object a line: requests on the agent's stdin,
// events on its stdout. The end of stdin means that the launcher is gone, and ends the agent with all its
// workers. Both ends are built from the same source, so the protocol has no versions.

// A Request goes from the launcher to an agent, and asks for one thing.
type Request struct {
	Start     *Start         `json:"start,omitempty"`
	Direct    *Start         `json:"direct,omitempty"` // the addresses for a worker that was started ahead
	Lease     time.Duration  `json:"lease,omitempty"`  // a heartbeat: the agent exits if it hears nothing for this long
	Detach    bool           `json:"detach,omitempty"` // keep running without the launcher until the last worker has exited
	Signal    syscall.Signal `json:"signal,omitempty"` // send this to the process groups of all workers
	Only      []int          `json:"only,omitempty"`   // limits Signal to these workers
	JoinAddrs []string       `json:"doors,omitempty"`  // replaces Start.JoinAddrs for all workers that have not joined yet

	Doctor *doctor.Request `json:"doctor,omitempty"` // answered by evDoctor
	Paths  *paths.Request  `json:"paths,omitempty"`  // answered by evPaths, unless Paths.Close is set
}

// A Start asks the agent to start one worker.
type Start struct {
	Worker int      `json:"worker"`
	Path   string   `json:"path"`
	Args   []string `json:"args"`
	Dir    string   `json:"dir"`              // where the launcher was started; home if there is no such folder
	Env    []string `json:"env"`              // RINGRUN_* and the variables of -env; the rest is inherited from the agent
	Port   int      `json:"port"`             // to bind; 0 is any
	Yields bool     `json:"yields,omitempty"` // use any port if Port is taken
	Beside int      `json:"beside,omitempty"` // the number of the job's workers on this host, including this one
	Place  int      `json:"place,omitempty"`  // this worker's index among them
	Expand bool     `json:"expand,omitempty"` // no shell has seen Args: a ~ at the beginning of one is this host's home folder

	// Output is the folder for files with what the worker writes; none without.
	// runs.DefaultOutput leaves the choice to the agent.
	Output string `json:"output,omitempty"`
	Run    string `json:"run,omitempty"` // the name of the run

	// Script replaces Path and Args if the program is Python's. Path is then the tar file of its project, or "" if the
	// host sees the project itself.
	Script *remote.Script `json:"script,omitempty"`

	// Remote is set unless the host is the launcher's.
	Remote bool `json:"remote,omitempty"`

	// Ahead starts a script before the addresses below are known. Request.Direct brings them.
	Ahead bool `json:"ahead,omitempty"`

	Grace time.Duration `json:"grace"` // from SIGTERM to SIGKILL, if the agent itself receives SIGTERM

	// RankGrace replaces Grace once a worker turns out to be a script for torchrun or Horovod.
	RankGrace time.Duration `json:"rank_grace"`

	// JoinAddrs are the addresses of peers that can admit it, if it joins a run.
	JoinAddrs []string `json:"doors,omitempty"`

	// Bind is the address to bind, if the launcher has chosen one. Advertise is the address that the
	// worker announces to its peers, if it differs.
	Bind      string `json:"bind,omitempty"`
	Advertise string `json:"advertise,omitempty"`
	// Follows lets the agent pick another address if the host has lost Bind since the launcher chose it.
	Follows bool `json:"follows,omitempty"`

	// Without Bind, the agent picks an address at which the host was Reached, or one that routes
	// Toward the other hosts; see hosts.BindAddress.
	Reached []string `json:"reached,omitempty"`
	Toward  []string `json:"toward,omitempty"`
}

// Kinds of event, with the fields that they have.
const (
	evReady   = "ready"   // SSH, Env, Capacity
	EvStarted = "started" // Worker, Process
	EvRefused = "refused" // Worker, Text: it could not be started
	EvOutput  = "output"  // Worker, Stderr, Line, Live
	EvReport  = "report"  // Worker, Line: JSON from the worker's RINGRUN_REPORT
	EvTorch   = "torch"   // Worker, Torch
	EvExited  = "exited"  // Worker, Status or Signal
	evAlive   = "alive"   // the reply to a heartbeat
	EvNote    = "note"    // Text, for the user
	EvWritten = "written" // Files: what the workers have written on that host
	EvLeaving = "leaving" // the agent has got SIGTERM, and drains its workers
	evDoctor  = "doctor"  // Doctor
	evPaths   = "paths"   // Paths
	EvLost    = "lost"    // Text; made by Conn.Read when the agent is gone
)

// An Event goes from an agent to the launcher.
type Event struct {
	Kind   string `json:"kind"`
	Worker int    `json:"worker,omitempty"`
	Stderr bool   `json:"stderr,omitempty"`
	Live   bool   `json:"live,omitempty"` // the line is a progress bar that has not ended
	Line   []byte `json:"line,omitempty"` // not a string: output may be any bytes
	Text   string `json:"text,omitempty"`
	Status int    `json:"status,omitempty"`

	Process  proc.Process    `json:"process,omitzero"`
	Capacity doctor.Capacity `json:"capacity,omitzero"`
	Signal   syscall.Signal  `json:"signal,omitempty"`
	End      *blackbox.End   `json:"end,omitempty"` // with EvExited: details for ringrun autopsy
	SSH      string          `json:"ssh,omitempty"` // the agent's SSH_CONNECTION: client, port, server, port

	Env []string `json:"env,omitempty"` // names of the variables that workers inherit on that host

	Files []Written `json:"files,omitempty"`
	Torch Torch     `json:"torch,omitzero"`

	Doctor *doctor.Reply `json:"doctor,omitempty"`
	Paths  *paths.Reply  `json:"paths,omitempty"`
}
