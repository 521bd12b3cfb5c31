package launcher

import (
	"slices"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/life"
)

// The scheduler's record of starts, also of those that an agent or another launcher has decided. They are in the agents'
// journals like all other events.

// started handles EvStarted.
func (sc *scheduler) started(h *hostSlots, e agent.Event) {
	i, isOurs := sc.requested(e.ID)
	if !isOurs {
		i = sc.adopt(h, e)
	}

	w := sc.workers[i]
	w.started = true
	w.process = e.Process
	sc.workersMu.Lock()
	if h.numbers == nil {
		h.numbers = map[int]int{}
	}
	h.numbers[e.Worker] = i
	sc.workersMu.Unlock()

	sc.driver.Started(i, e.Process)
	sc.listWorkers()
}

// requested returns the worker with an ID, if this launcher waits for its start.
func (p *pool) requested(id string) (i int, ok bool) {
	i, ok = p.views.index[id]
	return i, ok && p.workers[i].State == life.Running && !p.workers[i].started
}

// declined handles a start that the agent has not allowed.
func (sc *scheduler) declined(h *hostSlots, id string) {
	i, ok := sc.requested(id)
	if !ok {
		return
	}

	sc.workers[i].withdraw()
	if s := sc.workers[i].slot; s.awaitsReplacement() {
		sc.decideRestart(sc.number(s.worker))
	}
	sc.needsFill = sc.needsFill || !h.follows
}

// adopt records a worker that this launcher has not started, and returns its index.
func (sc *scheduler) adopt(h *hostSlots, e agent.Event) int {
	s := h.slotAt(e.Place)
	s.round++
	if last := s.worker; last != nil && !last.started && last.State <= life.Running {
		last.withdraw()
	}

	w := &worker{
		id: e.ID, number: e.Worker, slot: s, conn: h.conn, began: time.UnixMilli(e.Time),
		Worker: life.Worker{State: life.Running, Newcomer: e.IsNew},
	}
	if last := s.worker; last != nil && (last.State == life.Failed || last.State == life.Killed || last.State == life.Dropped) {
		w.after = last
		last.replaced = true
	}
	s.worker = w
	s.taken = true

	i := sc.insert(w)
	if e.ByAgent {
		sc.out.Note("worker %d was started again by the agent on host %s", i, h.Name)
	}
	if sc.opts.startWait > 0 {
		sc.timers.after(sc.opts.startWait, func() { sc.starter.giveUp(w) })
	}
	return i
}

// slotAt returns the slot with a local rank. A slot that the host no longer has is not added to it.
func (h *hostSlots) slotAt(place int) *slot {
	if i := slices.IndexFunc(h.slots, func(s *slot) bool { return s.local == place }); i >= 0 {
		return h.slots[i]
	}

	if h.formerSlots == nil {
		h.formerSlots = map[int]*slot{}
	}
	if h.formerSlots[place] == nil {
		h.formerSlots[place] = &slot{host: h, local: place}
	}
	return h.formerSlots[place]
}

// insert adds an adopted worker, under its own number unless launchers on two sides of a partition have both used that.
func (p *pool) insert(w *worker) int {
	i := w.number
	if i < 0 || i > len(p.workers)+hosts.MaxWorkers {
		i = len(p.workers)
	}
	p.reserve(i + 1)
	if old := p.workers[i]; !old.isUnknown && !(old.slot == w.slot && old.replaced) {
		i = len(p.workers)
		p.reserve(i + 1)
	}

	// Other hosts may still report views with the worker that had this index.
	for id, at := range p.views.index {
		if at == i && p.views.former[id] == nil && id != w.id {
			p.views.former[id] = p.workers[i]
		}
	}

	p.workersMu.Lock()
	p.workers[i] = w
	p.workersMu.Unlock()
	p.views.index[w.id] = i
	return i
}

// reserve adds placeholders until there are n workers.
func (p *pool) reserve(n int) {
	p.workersMu.Lock()
	defer p.workersMu.Unlock()
	for len(p.workers) < n {
		p.workers = append(p.workers, &worker{Worker: life.Worker{State: life.Dropped}, isUnknown: true, replaced: true, slot: &slot{host: p.hosts[0]}})
	}
}
