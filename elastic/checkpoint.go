package elastic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/elastic/internal/session"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/first"
	"github.com/ringrun/ringrun/membership/input"
	"github.com/ringrun/ringrun/membership/settings"
	"go.uber.org/zap"
)

// This file has the checkpoint options, and manages this peer's checkpoint directory (type disk). Package
// checkpoint reads and writes the files.

// A Checkpoint specifies where and how often the state is written to disk, so that a run can resume after all
// peers have died.
//
// On every host the peer with the lowest rank writes. When it is gone the next one takes over; if that peer
// has no Dir, it uses the Dir of the other peers on its host. The writer copies its state between two steps,
// and training continues while the copy is written. A new group resumes from the most advanced checkpoint
// that any of its initial peers finds; after a start with Anew, only checkpoints since the latest such start
// count. If there are checkpoints and none can be used, Run fails and names the difference.
//
// A Dir is for one run at a time: a second run with as many samples and the same seed fails, also if the first
// has continued only on other hosts.
type Checkpoint struct {
	// Dir is the directory for the checkpoints. It is created if necessary. By default it is empty, and no checkpoints
	// are written. Flag: -checkpoint.
	Dir string

	// Every is the number of steps between two checkpoints. The default is 100, unless Interval is set. Flag:
	// -checkpoint-every, with a number.
	Every uint64

	// Interval is the time between two checkpoints. By default only Every applies. Flag: -checkpoint-every, with a
	// duration.
	Interval time.Duration

	// Keep is the number of checkpoints to keep. The default is 3. Flag: -checkpoint-keep.
	Keep int

	// Anew starts training from scratch. Existing checkpoints in Dir are ignored, but not deleted. Flag:
	// -checkpoint-anew.
	Anew bool

	// Anyway resumes although the files that the program reads have changed, or although its options have changed and
	// nothing is left to train. By default Run fails in both cases. Flag: -checkpoint-anyway.
	Anyway bool
}

func (c *Checkpoint) settings() settings.Table {
	return settings.About("Checkpoints", settings.Table{
		{At: &c.Dir, Flag: "checkpoint", Env: "RINGRUN_CHECKPOINT_DIR", Path: true, Help: "write checkpoints to this `DIR` on every host, and resume from the most advanced one there"},
		{At: (*every)(c), Flag: "checkpoint-every", Env: "RINGRUN_CHECKPOINT_EVERY", Default: "100", Help: "write a checkpoint every `K` steps, or after a time such as 30s"},
		{At: &c.Keep, Flag: "checkpoint-keep", Env: "RINGRUN_CHECKPOINT_KEEP", Default: "3", Min: "1", Help: "keep `N` checkpoints"},
		{At: &c.Anew, Flag: "checkpoint-anew", Env: "RINGRUN_CHECKPOINT_ANEW", Help: "start from scratch; existing checkpoints are ignored, but not deleted"},
		{At: &c.Anyway, Flag: "checkpoint-anyway", Env: "RINGRUN_CHECKPOINT_ANYWAY",
			Help: "resume although the data files have changed, or although a changed command has nothing left to train"},
	})
}

// every is the flag value for Checkpoint.Every and Interval; see ParseEvery.
type every Checkpoint

func (e *every) Set(text string) (err error) {
	e.Every, e.Interval, err = ParseEvery(text)
	return err
}

func (e *every) String() string {
	switch {
	case e.Interval != 0:
		return e.Interval.String()
	case e.Every != 0:
		return strconv.FormatUint(e.Every, 10)
	}
	return ""
}

// ParseEvery is for launchers: it parses a value of -checkpoint-every. "100" means every 100 steps, and "30s"
// every 30 seconds.
func ParseEvery(s string) (steps uint64, interval time.Duration, err error) {
	if steps, err = strconv.ParseUint(input.Trim(s), 10, 64); err == nil && steps > 0 {
		return steps, 0, nil
	}
	if interval, err = input.Duration(s); err == nil && interval > 0 {
		return 0, interval, nil
	}
	return 0, 0, fmt.Errorf("%q is neither a number of steps nor a duration such as 30s", s)
}

// lockTimeout is how long a run waits for the lock on its checkpoint folder, which a dying run may still hold.
const lockTimeout = 3 * time.Second

// ErrCheckpoint reports a file that is not a checkpoint, is damaged, or belongs to another model or data set.
var ErrCheckpoint = checkpoint.ErrUnusable

// A disk is this peer's checkpoint folder: the writer, the lock, and what was resumed from it.
type disk struct {
	*checkpoint.Writer
	locked   bool             // lock was called
	folder   *checkpoint.Lock // nil if another run has it, or files cannot be locked
	restored bool             // restore was called
	resumed  uint64           // steps in the checkpoint that this peer loaded; 0: none
	changed  string           // which options differed when that was written

	// isPostponed is set while a checkpoint waits for the program to call Shards; see SyncUnlessShards.
	isPostponed bool
	// isHeld is set at the end of a step after which no checkpoint is to be written.
	isHeld bool

	begun   string // checkpoint.Lineage.Begun
	named   string // checkpoint.Lineage.Name
	refused string // why none of the checkpoints that are there could be used
	taken   string // why the folder must not be used

	dirs   checkpointDirs
	lapsed atomic.Bool // the run wrote checkpoints, and no peer does any more

	last lastCheckpoint
}

// checkpointDirs records where a run writes checkpoints. It is sent in the statuses, so that a peer that was
// started without a folder can take over from the others on its host.
type checkpointDirs struct {
	Every    uint64            `json:",omitempty"` // see Checkpoint
	Interval time.Duration     `json:",omitempty"`
	Keep     int               `json:",omitempty"`
	Dirs     map[string]string `json:",omitempty"` // by host
}

// describe returns the folders that this peer knows of, its own included.
func (d *disk) describe(v membership.View, rank int) checkpointDirs {
	if dir, err := filepath.Abs(d.Dir); d.Dir != "" && err == nil {
		d.dirs.learn(checkpointDirs{d.Every, d.Interval, d.Keep, map[string]string{hostOf(v.Peers[rank]): dir}})
	}
	return d.dirs
}

// learn adds the folders that another peer knows of.
func (k *checkpointDirs) learn(other checkpointDirs) {
	if len(other.Dirs) == 0 {
		return
	}
	if len(k.Dirs) == 0 {
		*k = checkpointDirs{other.Every, other.Interval, other.Keep, map[string]string{}}
	}
	for host, dir := range other.Dirs {
		if k.Dirs[host] == "" {
			k.Dirs[host] = dir
		}
	}
}

// hasWriter reports whether a peer of v can write checkpoints, or the run writes none anyway.
func (k *checkpointDirs) hasWriter(v membership.View) bool {
	return len(k.Dirs) == 0 || slices.ContainsFunc(v.Peers, func(p membership.Peer) bool { return k.Dirs[hostOf(p)] != "" })
}

// learn merges the folders that all peers know of, and adopts the one of this host if this peer has none.
func (d *disk) learn(all []status, gen *generation) {
	for _, s := range all {
		d.dirs.learn(s.Kept)
	}
	if dir := d.dirs.Dirs[hostOf(gen.view.Peers[gen.rank])]; d.Dir == "" && dir != "" {
		c := checkpoint.Config{Dir: dir, Every: d.dirs.Every, Interval: d.dirs.Interval, Keep: d.dirs.Keep}
		if err := d.Join(c); err != nil {
			d.Logger.Warn("this peer cannot write the checkpoints of its host", zap.Error(err))
		}
		d.restored = true
	}
	if lapsed := !d.dirs.hasWriter(gen.view); lapsed != d.lapsed.Swap(lapsed) && lapsed && gen.rank == 0 {
		d.Logger.Warn(nobodyWrites)
	}
}

// warnLastWriter warns if this peer leaves, and none of those that go on writes checkpoints.
func (d *disk) warnLastWriter(gen *generation) {
	if d.Dir == "" || gen == nil || !gen.writesCheckpoints {
		return
	}
	others := membership.View{Peers: slices.Delete(slices.Clone(gen.view.Peers), gen.rank, gen.rank+1)}
	if len(others.Peers) > 0 && !d.dirs.hasWriter(others) {
		d.Logger.Warn(nobodyWrites)
	}
}

const nobodyWrites = "nobody writes checkpoints any more: the hosts that wrote them have left, and the remaining peers were started without -checkpoint"

func newDisk(cfg Config, emit func(event.Event)) disk {
	k := checkpoint.NewWriter(checkpoint.Config(cfg.Checkpoint), cfg.Logger, func(steps uint64, path string, err error) {
		if err != nil {
			emit(event.Event{Kind: event.Unsaved, Steps: steps, Error: err.Error()})
			return
		}
		emit(event.Event{Kind: event.Saved, Steps: steps, File: path})
	})
	k.Told = startedWith(os.Args[1:])
	return disk{Writer: k}
}

// lineage returns the identity of the training that r belongs to: model, data set and seed.
func (d *disk) lineage(r *replica) checkpoint.Lineage {
	l := checkpoint.Lineage{Digest: r.model.digest, Data: r.commonData().digest, Begun: d.begun, Name: d.named}
	if r.sampler.State != nil {
		l.Count, l.Seed = r.sampler.State.Samples.Count, r.sampler.State.Samples.Seed
	}
	return l
}

// lock locks the folder against other runs with as many samples and the same seed. It needs the name of the
// run, and so the first view.
func (d *disk) lock(ctx context.Context, m *member, gen *generation) {
	if d.Dir == "" || d.locked {
		return
	}
	d.locked = true
	l := d.lineage(&m.replica)
	l = checkpoint.Lineage{Count: l.Count, Seed: l.Seed} // the digest changes with options, so it cannot tell runs apart

	// Only the peers that begin a run could begin a second one.
	var search checkpoint.Search
	if gen.founding || gen.view.Group == gen.view.Peers[gen.rank].ID {
		search = func(run string, peers []checkpoint.Peer) string { return findSurvivor(ctx, m, gen.view, run, peers) }
	}

	waiting, cancel := context.WithTimeout(ctx, m.cfg.lockTimeout)
	defer cancel()
	var err error
	d.folder, err = checkpoint.Hold(waiting, d.Dir, l, m.cfg.Membership.Run+" ("+gen.founder()+")", search)
	if errors.Is(err, checkpoint.ErrTaken) {
		d.taken = err.Error()
	} else if err != nil {
		d.Logger.Debug("the checkpoint directory cannot be locked against other runs", zap.Error(err))
	}
}

// recordPeers notes in the folder where a later run can ask whether this one is still running.
func (d *disk) recordPeers(v membership.View) {
	var peers []checkpoint.Peer
	for _, p := range v.Peers {
		if !membership.OnlyDialsOut(p.Addr) {
			peers = append(peers, checkpoint.Peer{ID: p.ID, Addr: p.Addr})
		}
	}
	d.folder.Record(peers)
}

// survivorTimeout is how long the peers of a folder's previous run have to answer.
const survivorTimeout = 1500 * time.Millisecond

// findSurvivor asks the peers of a folder's previous run, and returns the address of one that is still in it, or "".
// holder is the name of that run, followed by that of its founder. ours is the view of this run.
func findSurvivor(ctx context.Context, m *member, ours membership.View, holder string, peers []checkpoint.Peer) string {
	ctx, cancel := context.WithTimeout(ctx, survivorTimeout)
	defer cancel()

	var ways []func(context.Context) (string, error)
	for _, p := range peers {
		if ours.Rank(p.ID) >= 0 {
			continue
		}
		ways = append(ways, func(ctx context.Context) (string, error) {
			// Runs with one secret have one name, and so only the ID tells their peers apart.
			run, id, err := m.node().Identify(ctx, p.Addr)
			if err == nil && (!strings.HasPrefix(holder, run+" (") || (run == m.cfg.Membership.Run && id != p.ID)) {
				err = errors.New("another peer has the address")
			}
			return p.Addr, err
		})
	}
	addr, _ := first.Race[string]{}.Run(ctx, ways...)
	return addr
}

// restore loads a checkpoint, and returns its header and its file; "": there is none that can be used.
func (d *disk) restore(r *replica, id string) (h checkpoint.Header, path string, err error) {
	d.restored = true
	program := checkpoint.Program{Lineage: d.lineage(r), Fits: r.fits(), FitsData: r.commonData().fits(), Resume: r.resume, Inherits: r.inherits}
	h, path, refused, err := d.Restore(program)
	if path != "" && r.hasInherited {
		err = checkpoint.Preserve(path)
	}

	switch {
	case path != "":
		d.resumed, d.begun, d.named = h.Steps, h.Begun, h.Lineage.ID()
		if now, then := difference(d.Told, h.Told); h.Told != nil && now+then != "" {
			d.changed = fmt.Sprintf("this command has %s, and the earlier one had %s", cmp.Or(now, "the default"), cmp.Or(then, "the default"))
		}
	case d.Anew:
		d.begun = time.Now().UTC().Format("2006-01-02T15:04:05.000Z ") + id
	}
	d.refused = refused
	return h, path, err
}

// save copies the state, and starts to write it in the background.
func (d *disk) save(m *member) error {
	h := checkpoint.Header{Steps: m.sampler.Steps, Lineage: d.lineage(&m.replica)}
	for _, f := range m.features {
		f.fillCheckpoint(&h)
	}

	var err error
	if h.Catalogs, err = encodeCatalogs(m.replica.state); err != nil {
		d.Logger.Warn("the checkpoint can be resumed, but lacks the names under which its tensors are exported", zap.Error(err))
	}
	return d.Begin(h, m.replica.saveCheckpoint)
}

// firstOfHost reports whether the peer of a rank is the first of its host.
func firstOfHost(v membership.View, rank int) bool {
	if rank < 0 {
		return false
	}
	own := hostOf(v.Peers[rank])
	return !slices.ContainsFunc(v.Peers[:rank], func(p membership.Peer) bool { return hostOf(p) == own })
}

// hostOf returns the host of a peer: the name in its metadata, or else its address.
func hostOf(p membership.Peer) string {
	if place := session.Near(p.Meta); place != "" {
		return place
	}
	h, _, _ := net.SplitHostPort(p.Addr)
	return h
}
