package loops

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// visit is called when a current process reaches a moment. It begins the faults that are due, and lets some time pass.
func (r *trial) visit(p *process, m Moment) {
	r.mu.Lock()
	p.lastStep = m.Step
	if m.Place == BeforePass {
		p.passes = append(p.passes, m)
	}
	for len(r.waiting) > 0 && p.hasState && p.fate == "" && p.launch.next == nil && r.waiting[0].isDue(m) {
		f := r.waiting[0]
		r.waiting = r.waiting[1:]
		r.running.Go(func() {
			time.Sleep(f.delay + time.Nanosecond) // in virtual time, no file is being written after that
			r.strike(f, p, m)
		})
		if f.kind.resumes() { // the later faults are for the next launch
			r.prepareNext(f)
		}
	}
	r.mu.Unlock()

	switch m.Place {
	case BeforePass, InSum, InSave, AfterEpoch:
		time.Sleep(r.pace * time.Duration(2+(3*p.number+m.Step/4)%5) / 2)
	default:
		time.Sleep(time.Microsecond)
	}
}

func (f fault) isDue(m Moment) bool {
	order := cmp.Or(cmp.Compare(m.Training, f.at.Training), cmp.Compare(m.Step, f.at.Step))
	return order > 0 || (order == 0 && m.Place == f.at.Place)
}

func (r *trial) prepareNext(f fault) {
	l := r.launch
	l.next = &launch{number: l.number + 1, checkpoints: l.checkpoints, resumers: f.resumers, step: f.at.Step}
}

// cutTime is longer than the silence after which a peer is excluded.
const cutTime = 2500 * time.Millisecond

// strike carries out a fault that a process has begun at a moment.
func (r *trial) strike(f fault, finder *process, m Moment) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l := r.launch
	isOver := !slices.ContainsFunc(l.processes, func(p *process) bool { return p.hasState && p.isSpared() })

	var victim *process
	switch {
	case f.kind.resumes():
		r.endLaunch(f.kind)
	case isOver:
		return
	case f.kind != newcomer:
		if victim = r.chooseVictim(f, finder, m); victim == nil {
			return
		}
		r.harm(victim, f)
	}

	if f.kind == newcomer || f.kind == replacement {
		r.start(true)
	}
	r.struck = append(r.struck, f.kind)
	r.logger.Info(fmt.Sprintf("fault: %s of %s, from %+v", f.kind, cmp.Or(victim, &process{id: "the run"}).id, m))
}

func (p *process) isSpared() bool { return !p.hasEnded && p.fate == "" }

// chooseVictim returns nil if the run cannot do without any of its processes.
func (r *trial) chooseVictim(f fault, finder *process, m Moment) *process {
	// Until a forgotten variable shows, only a process that has never missed a step keeps the run right.
	canGoOn := func(p *process) bool {
		return p.isSpared() && p.hasState && !p.wasCut && (!p.isNewcomer || r.habits.CanTell(m.Step-Steps, false))
	}

	var candidates []*process
	for _, p := range r.launch.processes {
		hasHeir := slices.ContainsFunc(r.launch.processes, func(other *process) bool { return other != p && canGoOn(other) })
		if p.isSpared() && (f.kind == reset || (hasHeir && (f.kind == cut || !r.strandsWithout(p)))) {
			candidates = append(candidates, p)
		}
	}

	switch {
	case len(candidates) == 0:
		return nil
	case m.Place == InSave && slices.Contains(candidates, finder):
		return finder
	}
	return candidates[f.victim%len(candidates)]
}

// strandsWithout reports whether most members would be dead without a process, and one of them out of reach. The rest must then
// stop, since they cannot know whether those have gone on before they died.
func (r *trial) strandsWithout(victim *process) bool {
	members, dead, hasSilentDeath := 0, 0, false
	for _, p := range r.launch.processes {
		if p.hasState {
			members++
		}
		if p == victim || p.fate != "" {
			dead++
			hasSilentDeath = hasSilentDeath || p.wasCut
		}
	}
	return hasSilentDeath && 2*dead > members
}

func (r *trial) harm(p *process, f fault) {
	switch f.kind {
	case kill, replacement:
		p.fate = kill
		if f.writes > 0 {
			p.sockets.left.Store(int64(f.writes))
		} else {
			p.kill()
		}

	case cancellation:
		p.fate = cancellation
		p.cancel()

	case drain:
		p.fate = drain
		p.drain()

	case reset:
		p.sockets.Forget()

	case cut:
		p.wasCut = true
		for other := range 2 * maxPeers {
			if host := hostOf(other); host != p.host {
				time.AfterFunc(cutTime, r.net.Break(p.host, host, memnet.DropAll))
				time.AfterFunc(cutTime, r.net.Break(host, p.host, memnet.DropAll))
			}
		}
	}
}

// kill closes the sockets of a process first, so that the others learn nothing of how its goroutines end.
func (p *process) kill() {
	if p.sockets != nil {
		p.sockets.Kill()
	}
	p.cancel()
}

func (r *trial) endLaunch(kind faultKind) {
	l := r.launch

	// A killed process still writes a last checkpoint here, which a real one could not. So the next launch gets a copy.
	if kind == powerFailure && !r.isReal {
		l.next.checkpoints = r.t.TempDir()
		if err := os.CopyFS(l.next.checkpoints, os.DirFS(l.checkpoints)); err != nil {
			r.t.Error(err)
		}
	}

	for _, p := range l.processes {
		switch {
		case p.hasEnded:
		case kind == stop:
			p.fate = cmp.Or(p.fate, drain)
			p.drain()
		default:
			p.fate = kill
			p.kill()
		}
	}
}
