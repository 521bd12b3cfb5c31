package elastic

import (
	"cmp"
	"encoding/json"
	"io/fs"
	"iter"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/ringrun/ringrun/elastic/internal/backup"
	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
	"github.com/ringrun/ringrun/membership"
	"github.com/ringrun/ringrun/membership/input"
	"go.uber.org/zap"
)

// This feature (see features.go) lets the saved model survive the loss of the host that has written it. The writer sends
// the files to a peer on another host while the other peers still wait for the save, so no launcher is needed. Calling the
// program's function on two hosts would not do: it may append to a shared file, or upload the model.

// Results is for launchers: it describes where the results of a worker are. Its JSON is the value of RINGRUN_RESULTS.
type Results struct {
	// Roots are the absolute paths at and below which the program may write. The first is its working directory.
	Roots []string `json:"roots"`
	// LauncherFiles are files that the launcher writes, such as the audit.
	LauncherFiles []string `json:"launcher_files,omitempty"`
	// Backup is the directory for copies of what other hosts have saved. If it is empty, this host neither keeps
	// nor sends any.
	Backup string `json:"backup,omitempty"`
}

// Files yields the paths of the files at and below the roots, the nearest first, as far as it gets by the deadline.
func (r Results) Files(deadline time.Time) iter.Seq2[string, fs.FileInfo] {
	return backup.Files(r.Roots, deadline)
}

// Name returns the path of a file from the working directory or, if it is outside of that, from the root.
func (r Results) Name(path string) string { return backup.NameOf(path, r.Roots[0]) }

var workerLog = regexp.MustCompile(`^worker-\d+.*\.log$`)

// IsOfRun reports whether ringrun has written a file, and not the program.
func (r Results) IsOfRun(path string) bool {
	isCheckpoint := filepath.Ext(path) == ".ckpt" && checkpoint.IsAt(path)
	return isCheckpoint || workerLog.MatchString(filepath.Base(path)) || slices.Contains(r.LauncherFiles, path)
}

// NoteSave is for adapters: it reports that the program has written results between two times, outside of Group.Save.
// They are then copied to another host.
func NoteSave(g *Group, began, ended time.Time) { g.backups.saved(began, ended) }

// WithBackup is for adapters: it returns a function that calls write, and then NoteSave. paths are files that write is
// known to write.
func WithBackup(g *Group, write func() error, paths ...string) func() error {
	for _, path := range paths {
		g.backups.addRoot(path)
	}
	return g.backups.wrapSave(write)
}

// backups is the state of the feature.
type backups struct {
	noHooks
	m      *member
	sender backup.Sender

	isSaving  bool
	hasSaved  bool
	holder    string // the host that has the copies
	hasWarned bool

	began time.Time
	spent time.Duration // on copies
}

// A program may save after every step. Once copies have taken freeBackupTime and 1/backupShare of the run, they wait
// for a later save or for the end.
const (
	freeBackupTime = 5 * time.Second
	backupShare    = 50

	// backupAttempts is how many hosts are tried.
	backupAttempts = 2

	backupRoute = "/feature/backup"
)

func (b *backups) attach(m *member) feature {
	b.m = m
	b.began = time.Now()
	if m.cfg.results == "" || m.cfg.noBackup || membership.GuestOf(m.cfg.Membership.ID) != "" {
		return b
	}

	var results Results
	if err := json.Unmarshal([]byte(m.cfg.results), &results); err != nil {
		m.cfg.Logger.Warn("saved files get no backup, because RINGRUN_RESULTS is not what ringrun has set", zap.Error(err))
		return b
	}
	if results.Backup != "" {
		b.sender = backup.Sender{Roots: results.Roots, Ignores: results.IsOfRun}
		m.routes.Handle(backupRoute, backup.Store(results.Backup))
	}
	return b
}

// isOn is false without a launcher, and where files must not leave their site.
func (b *backups) isOn() bool {
	m := b.m
	isSite := m.replica.keepsData() || m.cfg.Secure > 0
	return len(b.sender.Roots) > 0 && !isSite && !m.ending.Gone
}

func (b *backups) addRoot(path string) {
	path, err := input.Path(path)
	if err == nil {
		path, err = filepath.Abs(path)
	}
	if err == nil && b.isOn() && !slices.Contains(b.sender.Roots, path) {
		b.sender.Roots = append(b.sender.Roots, path)
	}
}

func (b *backups) wrapSave(write func() error) func() error {
	return func() error {
		if b.isSaving {
			return write()
		}
		b.isSaving = true
		defer func() { b.isSaving = false }()

		began := time.Now()
		if err := write(); err != nil {
			return err
		}
		b.saved(began, time.Now())
		return nil
	}
}

func (b *backups) saved(began, ended time.Time) {
	if !b.isOn() || len(b.otherHosts()) == 0 {
		return
	}

	b.sender.Saved(began, ended)
	b.hasSaved = true
	if b.spent < freeBackupTime+time.Since(b.began)/backupShare {
		b.send()
	}
}

// fillLastReport makes the copies that were put off, have failed, or were lost with their host. The other peers wait
// for this report.
func (b *backups) fillLastReport(*report) error {
	if b.hasSaved {
		b.send()
	}
	return nil
}

// send only warns if it fails, since the results themselves are written.
func (b *backups) send() {
	began := time.Now()
	defer func() { b.spent += time.Since(began) }()

	var failure error
	for _, peer := range b.otherHosts() {
		client, err := b.m.node().ControlClient()
		if err == nil {
			err = b.sender.Send(b.m.drained, backup.Target{Host: hostOf(peer), URL: "http://" + peer.Addr + backupRoute, Client: client})
		}
		if err == nil {
			b.holder = hostOf(peer)
			b.hasWarned = false
			return
		}
		failure = cmp.Or(failure, err)
	}

	if failure != nil && !b.hasWarned && b.m.drained.Err() == nil {
		b.hasWarned = true
		b.m.cfg.Logger.Warn("the saved files have no current backup on another host: copy them yourself", zap.Error(failure))
	}
}

// otherHosts returns one of the owner's peers on each host to try. The holder comes first.
func (b *backups) otherHosts() (peers []membership.Peer) {
	gen := b.m.current()
	if gen == nil || gen.rank < 0 {
		return nil
	}

	seen := map[string]bool{hostOf(gen.view.Peers[gen.rank]): true}
	for _, p := range gen.view.Peers {
		host := hostOf(p)
		if seen[host] || membership.GuestOf(p.ID) != "" {
			continue
		}
		seen[host] = true

		if host == b.holder {
			peers = slices.Insert(peers, 0, p)
		} else {
			peers = append(peers, p)
		}
	}
	return peers[:min(len(peers), backupAttempts)]
}
