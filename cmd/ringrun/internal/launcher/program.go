package launcher

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/pinned"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
)

// How a launcher that has attached brings the program to a host.

// A supplier starts the agents of such a launcher.
type supplier struct {
	attachment *attachment
	opts       *options
	plain      *dialer // installs only ringrun
	sessions   sessions

	mu      sync.Mutex         // guards dialers, and is held while the program is copied
	dialers map[string]*dialer // these install the program too; by the argument of dialerFor
}

// agentStarter returns scheduler.startAgent.
func (a *attachment) agentStarter(o *options) func(context.Context, hosts.Host, jobs.Host) (*agent.Conn, error) {
	s := &supplier{attachment: a, opts: o, plain: newDialer(o, a.installer(remote.Program{})), dialers: map[string]*dialer{}}
	return s.startAgent
}

func (s *supplier) startAgent(ctx context.Context, h hosts.Host, entry jobs.Host) (*agent.Conn, error) {
	if entry.Machine == "" {
		return s.supply(ctx, h, entry)
	}

	c, err := s.reconnect(ctx, h, entry)
	if err != nil {
		return nil, err
	}
	if entry.Prog == "" || s.opts.prog == "" { // the host sees the project, or no worker is to start
		return c, nil
	}

	// A live agent has pinned the program. Any other host may have lost it, or its whole disk.
	charter := s.attachment.found.Charter
	found, err := c.Find(ctx, jobs.Query{Name: charter.ID, Key: charter.Key})
	knowsJob := len(found) > 0
	isReady := knowsJob && found[0].Live
	if err == nil && !isReady {
		isReady, err = hasProgram(ctx, c, entry)
	}
	if err == nil && isReady {
		return c, nil
	}
	c.Close() // the copy needs its session
	if err != nil {
		return nil, err
	}

	supplied, err := s.supply(ctx, h, entry)
	if err != nil && knowsJob {
		s.plain.out.Note("%v", err)
		return s.reconnect(ctx, h, entry) // its journal is still needed, and its agent refuses the workers
	}
	return supplied, err
}

// reconnect starts an agent on a host, with the files that the charter lists for it.
func (s *supplier) reconnect(ctx context.Context, h hosts.Host, entry jobs.Host) (*agent.Conn, error) {
	c, err := s.sessions.dial(ctx, s.plain, h)
	if err == nil {
		c.Prog = entry.Prog
		c.Data = entry.Data
	}
	return c, err
}

// hasProgram reports whether a host is known to have the files that the charter lists for it.
func hasProgram(ctx context.Context, c *agent.Conn, entry jobs.Host) (bool, error) {
	if c.Host.Local {
		return isProgramOf(entry, entry.Prog), nil
	}

	// Only the cache names files by their contents. Any other path may have a new build.
	if !remote.IsCached(entry.Prog) {
		return false, nil
	}
	return c.Has(ctx, entry.Prog, entry.Data.Sent())
}

// isProgramOf reports whether a file of this host is the program that a host has had. Charters of 61ee11f have no checksum.
func isProgramOf(entry jobs.Host, path string) bool {
	sum := pinned.SumOf(path)
	return sum != "" && (sum == entry.Data.ProgramSum || entry.Data.ProgramSum == "")
}

// supply installs the program on a host, and starts an agent there.
func (s *supplier) supply(ctx context.Context, h hosts.Host, entry jobs.Host) (*agent.Conn, error) {
	x, err := s.dialerFor(ctx, entry.Data.ProgramSum)
	if err != nil {
		return nil, fmt.Errorf("host %s: %w", h.Name, err)
	}
	c, err := s.sessions.dial(ctx, x, h)
	if err == nil {
		c.IsOrigin = h.Local && s.attachment.isOnOrigin()
	}
	return c, err
}

// dialerFor returns a dialer for the program with this checksum, since hosts of different kinds have different builds.
func (s *supplier) dialerFor(ctx context.Context, sum string) (*dialer, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.dialers[sum] == nil {
		prog, err := s.attachment.findProgram(ctx, &s.sessions, s.opts, sum)
		if err != nil {
			return nil, err
		}
		prog.Data = s.opts.dataOf(remote.Program{Script: s.opts.script})
		if s.opts.script == nil {
			prog.Data.Omit = append(prog.Data.Omit, filepath.Join(s.opts.workingDir(), s.opts.prog))
		}
		var earlier []remote.Delivery
		for _, entry := range s.attachment.found.Hosts {
			earlier = append(earlier, entry.Data)
		}
		prog.Data.SetSecondHand(earlier, s.attachment.findData(ctx, &s.sessions, s.opts))
		s.dialers[sum] = newDialer(s.opts, s.attachment.installer(prog))
	}
	return s.dialers[sum], nil
}

// findProgram returns the program for hosts that lack it. That is a copy of the executable, or of the packed code,
// from a host of the job: the original may have changed, or be lost with its host. A host whose program has the given
// checksum is asked first.
func (a *attachment) findProgram(ctx context.Context, ss *sessions, o *options, sum string) (remote.Program, error) {
	dir, err := a.found.Folder()
	if err != nil {
		return remote.Program{}, err
	}

	var alike, others []jobs.Host
	for _, entry := range a.found.Hosts {
		switch {
		case entry.Prog == "":
		case entry.Data.ProgramSum == sum:
			alike = append(alike, entry)
		default:
			others = append(others, entry)
		}
	}

	installer := a.installer(remote.Program{})
	for _, entry := range append(alike, others...) {
		copied := filepath.Join(dir, "program", proc.ShellSafe("of-"+entry.Label), filepath.Base(entry.Prog))
		err = ss.visit(ctx, installer, hostOf(entry, a.found.Charter, a.found.ThisMachine(ctx)), func(c *agent.Conn) error {
			return fetchFile(ctx, c, entry.Prog, copied, 0o700)
		})
		if err == nil && isProgramOf(entry, copied) {
			return remote.FindProgram(copied, nil)
		}
		if err == nil {
			err = fmt.Errorf("%s on host %s has changed since the run began: restore it", entry.Prog, entry.Name)
		}
	}

	// The project is packed anew if no host has needed a copy so far, or if its sources can be compared with the run's.
	mayPack := err == nil || len(o.code.sources.ForNewHost()) > 0
	if mayPack && o.script != nil && (o.script.Root == "" || runs.IsFolder(o.script.Root)) {
		return remote.Program{Script: o.script}, nil
	}
	if err == nil {
		err = errors.New("attach from a host that has its files")
	}
	return remote.Program{}, fmt.Errorf("no host of the run supplies a copy of %s: %w", o.progName(), err)
}

// findData is findProgram for the packed data. It returns the path of a copy, or "" if no host supplies one.
func (a *attachment) findData(ctx context.Context, ss *sessions, o *options) string {
	dir, err := a.found.Folder()
	if err != nil {
		return ""
	}

	copied := filepath.Join(dir, "data", "folder.tar")
	installer := a.installer(remote.Program{})
	for _, entry := range a.found.Hosts {
		if entry.Data.Archive == "" {
			continue
		}
		err := ss.visit(ctx, installer, hostOf(entry, a.found.Charter, a.found.ThisMachine(ctx)), func(c *agent.Conn) error {
			return fetchFile(ctx, c, entry.Data.Archive, copied, 0o600)
		})
		if err == nil {
			return copied
		}
		a.out.Note("host %s does not supply its copy of %s: %v", entry.Name, o.workingDir(), err)
	}
	return ""
}
