package launcher

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/paths"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ranks"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// The launcher's side of a jobs.Charter: the options and the hosts, in the form in which another launcher takes them over.

// publicOptions are those that a launcher needs to follow a job and to judge it. They are stored on each host.
type publicOptions struct {
	Workers   int           `json:"workers"`
	MinSize   int           `json:"min_size"`
	Grace     time.Duration `json:"grace"`
	RankGrace time.Duration `json:"rank_grace"`
	LogFormat string        `json:"log_format"`
	Dir       string        `json:"dir"`
	Cache     string        `json:"cache"`
	Audit     string        `json:"audit"`
	Output    string        `json:"output"`
	Saves     string        `json:"saves"` // the value of -checkpoint
	Join      []string      `json:"join"`
	Seat      ranks.Seat    `json:"seat"`
	Places    []string      `json:"places,omitempty"`    // see resultPlaces
	OwnFiles  []string      `json:"own_files,omitempty"` // the value of -own-files
	agent.ResultOptions
}

// privateOptions are those that it needs to start workers. Arguments and variables may hold passwords.
type privateOptions struct {
	Secret     []byte         `json:"secret"`
	Worker     []string       `json:"worker"` // as variables
	HasMinSize bool           `json:"has_min_size"`
	Prog       string         `json:"prog"`
	Args       []string       `json:"args"`
	InFile     bool           `json:"in_file"`
	Script     *remote.Script `json:"script"`
	Env        []string       `json:"env"`
	HostsFrom  string         `json:"hosts_from"`

	Network   paths.Filter `json:"network"`
	Port      int          `json:"port"`
	Bind      string       `json:"bind"`
	Advertise string       `json:"advertise"`
	Outside   int          `json:"outside"`

	Recover    bool   `json:"recover"`
	MasterHost string `json:"master_host"`
	MasterPort int    `json:"master_port"`
	RunID      string `json:"run_id"`
	Role       string `json:"role"`
}

// newCharter describes a new job, apart from its hosts.
func (o *options) newCharter(cred runs.Credential) jobs.Charter {
	c := jobs.Charter{
		Format: jobs.Format, Run: cred.Run(), Key: jobs.KeyOf(cred.Secret), Began: time.Now(),
		Rules: jobs.Rules{
			Restart: o.restart, StartWait: o.startWait, GiveUp: o.giveUp, Lease: o.lease, AwaitsMajority: o.detach && !o.hasGiveUp,
			PauseTimeout: o.pauseLimit, StepTimeout: o.worker.StepTimeout,
		},
	}

	// These jobs belong to another command, or to one task of srun.
	if o.driver != nil || o.isMeasured() || o.step != nil {
		return c
	}
	c.ID = c.Run + "-" + runs.RandomHex(4)
	c.Origin, _ = os.Hostname()
	c.OriginHardware = jobs.Hardware()
	if o.detach || o.hostsFrom != "" || slices.ContainsFunc(o.hosts, func(h hosts.Host) bool { return !h.Local }) {
		c.Checkpoint, c.Command = o.identity()
	}

	// Neither can fail: the options hold only strings and numbers.
	c.Options, _ = json.Marshal(publicOptions{
		Workers: o.n, MinSize: o.worker.MinSize, Grace: o.worker.Grace, RankGrace: o.rankGrace, LogFormat: o.worker.LogFormat,
		Dir: o.workingDir(), Cache: o.cache, Audit: o.audit, Output: o.output, Saves: o.worker.Checkpoint.Dir, Join: o.join, Seat: o.seat,
		Places: o.resultPlaces(), OwnFiles: o.ownData, ResultOptions: agent.ResultOptions{ResultFiles: o.results},
	})
	c.Private, _ = json.Marshal(privateOptions{
		Secret: cred.Secret, Worker: o.worker.Environ(), HasMinSize: o.hasMinSize,
		Prog: o.prog, Args: o.args, InFile: o.inFile, Script: o.script, Env: append([]string{hashSeedEnv()}, o.env...), HostsFrom: o.hostsFrom,
		Network: o.network, Port: o.port, Bind: o.own.bind, Advertise: o.own.advertise, Outside: o.own.outside,
		Recover: o.recover, MasterHost: o.masterHost, MasterPort: o.masterPort, RunID: cmp.Or(o.runID, o.firstRun), Role: o.role,
	})
	return c
}

// optionsOf is the inverse of newCharter. The credential is empty unless the charter has come from a live agent.
func optionsOf(c jobs.Charter) (o options, cred runs.Credential, err error) {
	if err := c.Check(); err != nil {
		return o, cred, err
	}

	var public publicOptions
	var private privateOptions
	err = json.Unmarshal(c.Options, &public)
	if err == nil && c.Private != nil {
		err = json.Unmarshal(c.Private, &private)
	}
	if err == nil && (public.Workers < 1 || public.Workers > hosts.MaxWorkers || c.Rules.Lease < 0) {
		err = errors.New("a number is out of range")
	}

	o.request = request{
		prog: private.Prog, args: private.Args, inFile: private.InFile, env: private.Env,
		port: private.Port, network: private.Network, cache: public.Cache, hasMinSize: private.HasMinSize,
		restart: c.Rules.Restart, startWait: c.Rules.StartWait, giveUp: c.Rules.GiveUp,
		audit: public.Audit, output: public.Output, ownData: public.OwnFiles,
	}
	o.placement = placement{
		n: public.Workers, hostsFrom: private.HostsFrom, join: public.Join,
		own: ownAddress{bind: private.Bind, advertise: private.Advertise, outside: private.Outside},
		torchrunOptions: torchrunOptions{
			rankGrace: public.RankGrace, recover: private.Recover,
			masterHost: private.MasterHost, masterPort: private.MasterPort, runID: private.RunID, role: private.Role,
		},
	}
	o.findings = findings{script: private.Script, dir: public.Dir, places: public.Places, attempt: attempt{seat: public.Seat, code: newRunCode()}}
	if !c.Detached && c.Rules.Lease > 0 {
		o.lease = max(c.Rules.Lease, time.Second)
	}
	if err == nil {
		err = o.readWorker(private.Worker)
	}
	if err != nil {
		return o, cred, fmt.Errorf("the options of run %s are damaged: %w", c.Run, err)
	}

	o.worker.MinSize = public.MinSize
	o.worker.Grace = public.Grace
	o.worker.LogFormat = public.LogFormat
	o.worker.Checkpoint.Dir = public.Saves
	return o, runs.Credential{Secret: private.Secret}, nil
}

// readWorker sets the workers' settings from their variables.
func (p *placement) readWorker(env []string) error {
	values := map[string]string{}
	for _, variable := range env {
		name, value, _ := strings.Cut(variable, "=")
		values[name] = value
	}
	_, err := p.worker.Settings().ReadEnv(func(name string) string { return values[name] })
	return err
}

// workingDir returns the folder in which the job's first launcher was started.
func (f *findings) workingDir() string {
	if f.dir != "" {
		return f.dir
	}
	dir, _ := os.Getwd() // it may have been removed
	return cmp.Or(dir, "/")
}

// addHost adds a host without slots.
func (p *pool) addHost(listed hosts.Host) *hostSlots {
	// Two launchers that add the same host give it the same label, and so meet at one agent.
	name := proc.ShellSafe(listed.Name)
	label := name
	for n := 2; p.labelled(label) != nil; n++ {
		label = fmt.Sprint(name, ".", n)
	}

	h := &hostSlots{Host: listed}
	h.entry = jobs.Host{Label: label, Name: listed.Name}
	if listed.Via == hosts.ViaSlurm {
		h.entry.SlurmJob = os.Getenv("SLURM_JOB_ID")
	}
	p.hosts = append(p.hosts, h)
	return h
}

func (p *pool) labelled(label string) *hostSlots {
	for _, h := range p.hosts {
		if h.entry.Label == label {
			return h
		}
	}
	return nil
}

// reviseCharter enters the present hosts into the charter, and reports whether that has changed it.
func (p *pool) reviseCharter() bool {
	var all []jobs.Host
	for _, h := range p.hosts {
		h.entry.Gone = h.gone
		h.entry.Places = nil
		for _, s := range h.slots {
			if !h.gone {
				h.entry.Places = append(h.entry.Places, s.local)
			}
		}

		if c := h.conn; c != nil {
			h.entry.Machine = c.Machine
			h.entry.Hardware = c.Hardware
			h.entry.IsOrigin = c.IsOrigin
			h.entry.Prog = c.Prog
			h.entry.Data = c.Data
			h.entry.At, h.entry.Own = c.At, c.Own
		}
		all = append(all, h.entry)
	}

	isDetached := p.charter.Detached || p.detached
	if reflect.DeepEqual(all, p.charter.Hosts) && isDetached == p.charter.Detached {
		return false
	}
	p.charter.Hosts = all
	p.charter.Detached = isDetached
	p.charter.Revision++
	_ = p.charter.Save() // without it, ringrun attach needs -H and the secret on this host
	return true
}

// publishCharter sends the agents the charter, if it has changed.
func (p *pool) publishCharter() {
	if p.reviseCharter() {
		p.sendAll(agent.Request{Charter: &p.charter})
	}
}

// followCharter takes over the hosts of another launcher's charter, and dials those that have had an agent.
func (l *links) followCharter() {
	here := sync.OnceValue(func() jobs.Machine { return l.system.machine(l.charter, l.ctx) })
	for _, entry := range l.charter.Hosts {
		h := l.labelled(entry.Label)
		if h == nil {
			h = &hostSlots{Host: hostOf(entry, l.charter, here())}
			l.hosts = append(l.hosts, h)
		}
		isNew := h.entry.Machine == "" && entry.Machine != ""

		var slots []*slot
		for _, place := range entry.Places {
			slots = append(slots, h.slotAt(place))
		}
		h.entry = entry
		h.gone = entry.Gone
		h.slots, h.Slots = slots, len(slots)

		if isNew && h.conn == nil && !h.dialing {
			h.away = true
			h.lasts = true
			h.follows = true
			l.redial(h)
		}
	}
}

// hostOf returns how a launcher on some machine reaches a host of a charter.
func hostOf(entry jobs.Host, c jobs.Charter, here jobs.Machine) hosts.Host {
	h := hosts.Host{Name: entry.Name, Slots: len(entry.Places)}
	isOnOrigin := here.IsOrigin(c)

	switch {
	case entry.Machine == "": // it has never had an agent
		h.Local = hosts.IsLocal(h) && (isOnOrigin || !h.Loopback())
	case isOnOrigin:
		h.Local = entry.IsOrigin
	default:
		isOwnName := !h.Loopback() && !sharesName(entry, c) && hosts.IsLocal(h)
		h.Local = isOwnName || here.Is(entry, c)
		h.Name = nameFromOutside(entry, c, here)
	}

	if entry.SlurmJob != "" && entry.SlurmJob == os.Getenv("SLURM_JOB_ID") {
		h.Via = hosts.ViaSlurm
	}
	return h
}

// nameFromOutside returns a name that leads to a host from elsewhere. The first launcher may have used one for its own
// host that does not, such as localhost.
func nameFromOutside(entry jobs.Host, c jobs.Charter, here jobs.Machine) string {
	isAmbiguous := sharesName(entry, c) || entry.Machine == here.Name
	switch {
	case entry.IsOrigin && isAmbiguous && entry.At.IP.IsValid():
		return entry.At.IP.String()
	case hosts.Host{Name: entry.Name}.Loopback():
		return entry.Machine
	}
	return entry.Name
}

// sharesName reports whether another host of the job gives itself the same name.
func sharesName(entry jobs.Host, c jobs.Charter) bool {
	return slices.ContainsFunc(c.Hosts, func(other jobs.Host) bool { return other.Name != entry.Name && other.Machine == entry.Machine })
}
