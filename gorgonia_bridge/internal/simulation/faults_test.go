package simulation

import (
	"os"
	"slices"
	"time"

	"github.com/ringrun/ringrun/ring/ringtest/memnet"
)

// A way leads from one host to another.
type way struct{ from, to int }

// An outage is a fault of the network.
type outage struct {
	fault memnet.Fault
	ways  []way
}

// between returns the ways from some hosts to others.
func between(from, to []int) (ways []way) {
	for _, f := range from {
		for _, t := range to {
			if f != t {
				ways = append(ways, way{f, t})
			}
		}
	}
	return ways
}

func bothWays(some, others []int) []way {
	return slices.Concat(between(some, others), between(others, some))
}

func (w *world) hosts() (all []int) {
	for host := range w.slots {
		all = append(all, host)
	}
	return all
}

// randomOutage returns any fault on any shape of links.
func (w *world) randomOutage() outage {
	faults := []memnet.Fault{
		memnet.DropAll, memnet.DropAll, memnet.DropNew, memnet.RefuseNew, memnet.DropDatagrams, memnet.DropLarge,
		memnet.ResetLong, memnet.ResetBursts,
	}
	return outage{oneOf(w.random, faults...), w.randomWays()}
}

func (w *world) randomWays() []way {
	hosts := w.random.Perm(len(w.slots))
	one, another, some := hosts[:1], hosts[1:2], hosts[:1+w.random.IntN(len(hosts)-1)]
	shapes := [][]way{
		between(one, another), bothWays(one, another),
		between(hosts, one), between(one, hosts), bothWays(one, hosts),
		bothWays(some, hosts[len(some):]), between(hosts, hosts),
	}
	return oneOf(w.random, shapes...)
}

// begin breaks the network until heal is called.
func (w *world) begin(o outage) (heal func()) {
	w.note("THE NETWORK %s on the ways %v, by the hosts' indexes", o.fault, o.ways)
	var heals []func()
	for _, broken := range o.ways {
		heals = append(heals, w.net.Break(address(broken.from), address(broken.to), o.fault))
	}

	return func() {
		w.note("THE NETWORK no longer %s on %v", o.fault, o.ways)
		for _, heal := range heals {
			heal()
		}
	}
}

// hasMajority reports whether most members of the view are on hosts that all hear each other.
func (w *world) hasMajority(o outage) bool {
	for subset := range 1 << len(w.slots) {
		has := func(host int) bool { return subset&(1<<host) != 0 }
		isCut := o.fault == memnet.DropAll && slices.ContainsFunc(o.ways, func(broken way) bool { return has(broken.from) && has(broken.to) })
		members := w.all(func(k *worker) bool { return k.isMember() && has(k.host) })
		if !isCut && 2*len(members) > len(w.view()) {
			return true
		}
	}
	return false
}

// canSpare reports whether a member with the state remains without these workers.
func (w *world) canSpare(lost ...*worker) bool {
	remains := func(k *worker) bool { return k.isMember() && k.hasState && !k.isDrained && !slices.Contains(lost, k) }
	return len(w.all(remains)) > 0
}

// anyWorker returns a running worker, or nil.
func (w *world) anyWorker() *worker {
	running := w.all((*worker).isRunning)
	if len(running) == 0 {
		return nil
	}
	return running[w.random.IntN(len(running))]
}

// killSome kills up to so many workers at once.
func (w *world) killSome(most int) {
	for range most {
		if k := w.anyWorker(); k != nil && w.canSpare(k) {
			w.kill(k)
		}
	}
}

func (w *world) drainOne() {
	k := w.anyWorker()
	if k == nil || k.isDrained || !w.canSpare(k) {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.noteLocked("DRAIN %s", k.name)
	k.isDrained = true
	close(k.drain)
}

func (w *world) addOne() {
	if len(w.addresses()) > 0 && !w.hasEnded() {
		w.addOn(w.random.IntN(len(w.slots)))
	}
}

func (w *world) addOn(host int) *worker { return w.start(host, 0) }

// stallOne makes a pass take long, as a slow disk would.
func (w *world) stallOne() {
	if k := w.anyWorker(); k != nil {
		k.holdUp(w.upTo(8 * time.Second))
	}
}

func (k *worker) holdUp(duration time.Duration) {
	k.world.mu.Lock()
	defer k.world.mu.Unlock()
	k.stall = duration
	k.world.noteLocked("STALL %s for %v", k.name, duration)
}

// powerOff lets a host fall silent, and its workers die. After boot it refuses connections to their ports.
func (w *world) powerOff(host int) (o outage, boot func()) {
	o = outage{memnet.DropAll, bothWays([]int{host}, w.hosts())}
	boot = w.begin(o)
	for _, k := range w.workersOn(host) {
		w.kill(k)
	}
	return o, boot
}

func (w *world) workersOn(host int) []*worker {
	return w.all(func(k *worker) bool { return k.isRunning() && k.host == host })
}

// restart kills all workers, loses the checkpoints of one host, and starts the job again.
func (w *world) restart() {
	w.killAll()
	w.note("THE JOB starts again")
	lost := w.random.IntN(len(w.slots))
	if w.checkpoints {
		w.note("THE DISK of %s is lost", address(lost))
		if err := os.RemoveAll(w.disk(lost)); err != nil {
			w.t.Fatal(err)
		}
	}

	w.checkAudit()
	w.mu.Lock()
	w.audit.Reset()
	clear(w.views)
	w.newest, w.steps = 0, 0
	var kept uint64
	for _, k := range w.workers {
		k.isReplaced = true
		if k.host != lost {
			kept = max(kept, k.savedStep)
		}
	}
	w.mu.Unlock()

	w.found()
	w.await("the job does not resume from its newest checkpoint", 5*time.Second, func() bool {
		return len(w.all(func(k *worker) bool { return k.resumedAt >= kept })) > 0
	})
}

// upTo returns a random time.
func (w *world) upTo(most time.Duration) time.Duration {
	return time.Duration(w.random.Int64N(int64(most/time.Millisecond))) * time.Millisecond
}
