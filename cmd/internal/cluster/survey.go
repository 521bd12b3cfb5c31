// Package cluster has what ringbench learns from the launcher before its first run: on which hosts a command line would
// start workers, and what the links between them carry. Only the launcher can say that, since hosts may come from
// several options, a file or Slurm.
package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/bench/plan"
)

// SurveyCommand is the hidden command of ringrun that prints a Survey as JSON. It takes the options and the program of a run.
const SurveyCommand = "_survey"

// A Survey describes a run that has not started.
type Survey struct {
	// Hosts are those that get workers, in the order in which they are filled. There are none if the run is on this host
	// by default, or if a script chooses its hosts.
	Hosts []Host `json:"hosts,omitempty"`
	// InSlurm is set if the hosts are the nodes of a Slurm job.
	InSlurm bool  `json:"in_slurm,omitempty"`
	Links   Links `json:"links,omitempty"`
	// Emulated is the link of -link, if that is given.
	Emulated *plan.Link `json:"emulated,omitempty"`

	// These are the values of the options -n, -codec, -transport and -local.
	Workers   int    `json:"workers"`
	Codec     string `json:"codec"`
	Transport string `json:"transport"`
	Local     int    `json:"local"`

	// CanConfine is set by a launcher that keeps a study from changing files; see scratch.RequestEnv.
	CanConfine bool `json:"can_confine"`

	// ProgramWords is the number of arguments from PROG on.
	ProgramWords int `json:"program_words"`
}

// A Host is a machine with the number of workers that it may run.
type Host struct {
	Name  string `json:"name"`
	Slots int    `json:"slots"`
}

// ErrOlderLauncher reports a ringrun that lacks the SurveyCommand, or a part of its answer.
var ErrOlderLauncher = errors.New("this ringrun is older than ringbench: install both from the same source")

var launcherPrefix = regexp.MustCompile(`(?m)^ringrun: `)

// TakeSurvey asks the launcher for the survey of a command line. Its warnings go to stderr. It fails if the launcher would
// refuse these arguments, or cannot log in to a host.
func TakeSurvey(ctx context.Context, ringrun string, args []string, stderr io.Writer) (Survey, error) {
	var said bytes.Buffer
	cmd := exec.CommandContext(ctx, ringrun, append([]string{SurveyCommand}, args...)...)
	cmd.Stderr = &said
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second

	out, err := cmd.Output()
	switch {
	case ctx.Err() != nil:
		return Survey{}, ctx.Err()
	case err != nil && strings.Contains(said.String(), " "+SurveyCommand+" "): // it takes the command for a program
		return Survey{}, ErrOlderLauncher
	case err != nil && said.Len() > 0:
		return Survey{}, errors.New(launcherPrefix.ReplaceAllString(strings.TrimSpace(said.String()), ""))
	case err != nil:
		return Survey{}, fmt.Errorf("%s: %w", ringrun, err)
	}

	_, _ = said.WriteTo(stderr)
	var s Survey
	if err := json.Unmarshal(out, &s); err != nil {
		return Survey{}, fmt.Errorf("read the hosts that %s has found: %w", ringrun, err)
	}
	return s, nil
}

// Place returns the hosts of a run of so many peers. Their Slots are the peers that they get.
func (s Survey) Place(peers int) (used []Host) {
	for _, h := range s.Hosts {
		if peers == 0 {
			break
		}
		h.Slots = min(h.Slots, peers)
		peers -= h.Slots
		used = append(used, h)
	}
	return used
}

// Among returns the links whose ends are both among these hosts.
func (s Survey) Among(hosts []Host) Links {
	has := func(name string) bool {
		return slices.ContainsFunc(hosts, func(h Host) bool { return h.Name == name })
	}
	return slices.DeleteFunc(slices.Clone(s.Links), func(l Link) bool { return !has(l.From) || !has(l.To) })
}

// mostNamed is the length of the longest list that List spells out.
const mostNamed = 4

// List returns the hosts as -H has them. A long list shows only its ends.
func List(hosts []Host) string {
	var entries []string
	for _, h := range hosts {
		entry := h.Name
		if h.Slots > 1 {
			entry += ":" + strconv.Itoa(h.Slots)
		}
		entries = append(entries, entry)
	}

	if len(entries) > mostNamed {
		entries = []string{entries[0], "…", entries[len(entries)-1]}
	}
	return strings.Join(entries, ",")
}
