package agent

import (
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/doctor"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/paths"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// A Request goes from the launcher to an agent, and has one of its fields set.
//
// The two talk in JSON, one object a line: requests on the agent's stdin, events on its stdout. The
// end of stdin means that the launcher is gone, and ends the agent with all its workers. Both ends are
// the same binary, or built from the same source for another platform, so there are no versions.
type Request struct {
	Start     *Start         `json:"start,omitempty"`
	Lease     time.Duration  `json:"lease,omitempty"`  // for so long the agent need not hear from us again
	Detach    bool           `json:"detach,omitempty"` // stay without the launcher until the last worker has ended
	Signal    syscall.Signal `json:"signal,omitempty"` // to the process groups of all workers
	Only      []int          `json:"only,omitempty"`   // or of these
	JoinAddrs []string       `json:"doors,omitempty"`  // what Start.JoinAddrs are from now on, for all workers that have not joined yet

	Doctor *doctor.Request `json:"doctor,omitempty"` // answered by evDoctor
	Paths  *paths.Request  `json:"paths,omitempty"`  // answered by evPaths, unless it closes
}

// Start describes one worker.
type Start struct {
	Worker int      `json:"worker"`
	Path   string   `json:"path"`
	Args   []string `json:"args"`
	Dir    string   `json:"dir"`              // where the launcher was started; home if there is no such folder
	Env    []string `json:"env"`              // RINGRUN_* and what -env names; all others are the agent's own
	Port   int      `json:"port"`             // to bind; 0 is any
	Yields bool     `json:"yields,omitempty"` // it takes another port if that is not free
	Beside int      `json:"beside,omitempty"` // workers of the job on this host, with this one
	Place  int      `json:"place,omitempty"`  // its number among them

	// Output is the folder for files with what the worker writes; none without.
	// runs.DefaultOutput leaves the choice to the agent.
	Output string `json:"output,omitempty"`
	Run    string `json:"run,omitempty"` // the name of the run

	Grace time.Duration `json:"grace"` // from SIGTERM to SIGKILL, if the agent itself is told to end

	// JoinAddrs are the addresses of peers that can admit it, if it joins a run.
	JoinAddrs []string `json:"doors,omitempty"`

	// Bind is the address to bind, if the launcher knows it, and Advertise what
	// others are told if that is another.
	Bind      string `json:"bind,omitempty"`
	Advertise string `json:"advertise,omitempty"`

	// Else the address to bind is one by which the host was Reached, or that routes
	// Toward the others; see hosts.BindAddress.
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
	EvExited  = "exited"  // Worker, Status or Signal
	evAlive   = "alive"   // the answer to a lease
	EvNote    = "note"    // Text, for the user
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
	End      *blackbox.End   `json:"end,omitempty"` // more of EvExited, for an autopsy
	SSH      string          `json:"ssh,omitempty"` // the agent's SSH_CONNECTION: client, port, server, port

	Env []string `json:"env,omitempty"` // names of the variables that workers there have

	Doctor *doctor.Reply `json:"doctor,omitempty"`
	Paths  *paths.Reply  `json:"paths,omitempty"`
}
