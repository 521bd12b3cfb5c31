// Package runs keeps track of this user's runs on this host: their secrets, workers, black boxes and logs.
// A [Client] sends requests to the peers of a run, and a [Recorder] writes a trace of what they do.
package runs

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/atomicfile"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/filelock"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/ownfiles"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/xdg"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/blackbox"
)

// Records store the secrets of the runs started on this host, so that "ringrun -join ADDR" and other
// commands here need no secret. There is one file for each peer address, in a folder that only this user
// can read. The launcher holds a flock on its records while it lives; an unlocked record is stale, and
// the next reader removes it. Where files cannot be locked, all records count as Kept.
type Records struct {
	Dirs  []string   // all are read; the first usable one is written
	swept *sync.Once // removes stale records before the first write; nil: before each
}

type record struct {
	Addr   string `json:"addr"`
	Secret []byte `json:"secret"`
	// Kept marks a record that needs no lock: it is stale when its address refuses connections.
	Kept bool `json:"kept,omitempty"`
	// Host and Boot (a boot ID) identify the writer, because several hosts may share the folder.
	Host string `json:"host,omitempty"`
	Boot string `json:"boot,omitempty"`
}

const recordSuffix = ".json"

// OpenRecords returns this user's records. It prefers the folder that survives a logout, as a run may.
func OpenRecords() Records {
	r := Records{swept: new(sync.Once)}
	if d, err := xdg.State(); err == nil {
		r.Dirs = append(r.Dirs, filepath.Join(d, "ringrun", "runs"))
	}
	if d := xdg.Runtime(); d != "" {
		r.Dirs = append(r.Dirs, filepath.Join(d, "ringrun", "runs"))
	}
	if d, err := xdg.Cache(); err == nil {
		r.Dirs = append(r.Dirs, filepath.Join(d, "ringrun", "runs"))
	}
	return r
}

// Ledger returns the file in which the owner's peers on this host keep the used tickets and forgotten guests of a
// run, or "" if there is no folder for it. It exists only if there are any, and outlives the run, since the secret may.
func (r Records) Ledger(run string) string { return r.PrivateFile(run + ".ledger") }

// PrivateFile returns the path for a file that only this user can read, or "" if there is no folder for it.
func (r Records) PrivateFile(name string) string {
	for _, d := range r.Dirs {
		if privateFolder(d) == nil {
			return filepath.Join(d, name)
		}
	}
	return ""
}

// Put records one peer, until remove is called or the process ends.
func (r Records) Put(addr string, secret []byte) (remove func(), err error) {
	var removeFile func() // only the operations use it, and they run in order
	err = ownfiles.Do(func() (err error) {
		removeFile, err = r.write(record{Addr: addr, Secret: secret})
		return err
	})
	if err != nil && !errors.Is(err, ownfiles.ErrHangs) {
		return nil, err
	}

	return func() {
		_ = ownfiles.Do(func() error { // a record that stays becomes stale
			if removeFile != nil {
				removeFile()
			}
			return nil
		})
	}, nil
}

// Keep records one peer until its address refuses connections.
func (r Records) Keep(addr string, secret []byte) error {
	return ownfiles.Do(func() error {
		_, err := r.write(record{Addr: addr, Secret: secret, Kept: true})
		return err
	})
}

var errNoFolder = errors.New("there is neither a home directory nor XDG_RUNTIME_DIR")

// write uses the first folder that works.
func (r Records) write(rec record) (remove func(), err error) {
	rec.Host, _ = os.Hostname()
	rec.Boot = blackbox.Boot()
	err = errNoFolder
	for _, d := range r.Dirs {
		if err = privateFolder(d); err == nil {
			if r.swept != nil {
				r.swept.Do(func() { sweep(d) })
			} else {
				sweep(d)
			}
			remove, err = rec.write(d)
		}
		if err == nil {
			return remove, nil
		}
	}
	return nil, err
}

func (rec record) write(dir string) (remove func(), err error) {
	name := recordFile(dir, rec.Addr)
	f, err := atomicfile.ReplaceOpen(name, func(f *os.File) error {
		stored := rec
		if filelock.Flock(f, syscall.LOCK_EX) != nil {
			stored.Kept = true
		}
		return json.NewEncoder(f).Encode(stored)
	})
	if err != nil {
		return nil, err
	}

	if rec.Kept {
		return nil, f.Close() // the lock would keep it from becoming stale
	}
	return func() {
		removeSame(name, f)
		f.Close()
	}, nil
}

// A knownRun is what the records say about a run. It has no addresses while its workers do not listen yet, and some
// may be those of peers that have just ended.
type knownRun struct {
	secret []byte // the owner's, if this user is also a guest
	addrs  []string
}

// run returns the run with a name, or the zero value.
func (r Records) run(name string) knownRun { return r.runs()[name] }

// runs returns all recorded runs, by name.
func (r Records) runs() map[string]knownRun {
	var names []string
	for _, dir := range r.Dirs {
		in, _ := filepath.Glob(filepath.Join(dir, "*"+recordSuffix))
		names = append(names, in...)
	}
	read := make([]record, len(names))
	var reading sync.WaitGroup
	for i, name := range names { // in parallel, because readRecord may dial
		reading.Go(func() {
			if rec, ok := readRecord(name); ok {
				read[i] = rec
			}
		})
	}
	reading.Wait()
	for _, c := range r.lists() {
		read = append(read, record{Secret: c.Secret})
		for _, w := range c.Workers {
			read = append(read, record{Addr: w.Addr, Secret: c.Secret})
		}
	}
	runs := map[string]knownRun{}
	for _, rec := range slices.DeleteFunc(read, func(rec record) bool { return rec.Secret == nil }) {
		cred := Credential{Secret: rec.Secret}
		run := runs[cred.Run()]
		if run.secret == nil || cred.Guest() == "" {
			run.secret = rec.Secret
		}
		if rec.Addr != "" && !slices.Contains(run.addrs, rec.Addr) {
			run.addrs = append(run.addrs, rec.Addr)
			slices.Sort(run.addrs)
		}
		runs[cred.Run()] = run
	}
	return runs
}

// only returns the secret and addresses of the only recorded run, or an error if there are none or several.
func (r Records) only() (secret []byte, addrs []string, err error) {
	runs := r.runs()
	var first []string
	for _, run := range runs {
		if len(runs) == 1 {
			return run.secret, run.addrs, nil
		}
		if len(run.addrs) > 0 {
			first = append(first, run.addrs[0])
		}
	}
	if len(runs) == 0 {
		return nil, nil, console.Usagef("this user has no live run on this host: use the command on a host of the run, " +
			"or name one of its peers, as in ringrun status -secret-file FILE HOST:PORT")
	}
	if len(first) == 0 {
		return nil, nil, console.Usagef("there are %d runs, which are still starting: repeat the command to see their addresses", len(runs))
	}
	slices.Sort(first)
	return nil, nil, console.Usagef("there are %d runs, with peers at %s: give one of these addresses", len(runs), console.Few(first))
}

// find returns the secret that is recorded for a peer at addr.
func (r Records) find(addr string) ([]byte, bool) {
	all := spellings(addr)
	for _, dir := range r.Dirs {
		for _, addr := range all {
			if rec, ok := readRecord(recordFile(dir, addr)); ok {
				return rec.Secret, true
			}
		}
	}
	return nil, false
}

// findInViews returns the secret of the run that has a peer at one of addrs, as its peers report. The host of a worker has
// no records of the other hosts' peers.
func (r Records) findInViews(ctx context.Context, addrs []string) ([]byte, bool) {
	for _, run := range r.runs() {
		client := ClientOf(Credential{Secret: run.secret})
		client.Know(run.addrs)
		status, _ := client.First(ctx) // after an error it has no peers
		client.HTTP.CloseIdleConnections()

		for _, addr := range addrs {
			all := spellings(addr)
			if slices.ContainsFunc(status.Peers, func(p elastic.StatusPeer) bool { return slices.Contains(all, p.Addr) }) {
				return run.secret, true
			}
		}
	}
	return nil, false
}

// spellings returns an address and, if it has a host name, the same with each IP address of that host.
func spellings(addr string) []string {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil
	}

	all := []string{net.JoinHostPort(host, port)}
	ips, _ := net.LookupHost(host) // after an error there are none
	for _, ip := range ips {
		all = append(all, net.JoinHostPort(ip, port))
	}
	return all
}

func recordFile(dir, addr string) string {
	return filepath.Join(dir, url.PathEscape(addr)+recordSuffix)
}

// readRecord reads a record, and removes it if it is stale.
func readRecord(name string) (record, bool) {
	f, err := os.Open(name)
	if err != nil {
		return record{}, false
	}
	defer f.Close()
	lockErr := filelock.Flock(f, syscall.LOCK_SH)
	var rec record
	err = json.NewDecoder(f).Decode(&rec)
	if err == nil && rec.elsewhere() {
		return record{}, false
	}

	isHeld := errors.Is(lockErr, filelock.ErrHeld)
	hasLostLock := lockErr == nil && !rec.Kept
	if !isHeld && (err != nil || hasLostLock || rec.rebooted() || !listens(rec.Addr)) {
		removeSame(name, f)
		return record{}, false
	}
	return rec, err == nil
}

// elsewhere reports whether the record is for a loopback address of another host.
func (rec record) elsewhere() bool {
	own, _ := os.Hostname()
	addr, err := netip.ParseAddrPort(rec.Addr)
	if rec.Host == "" || rec.Host == own || err != nil || !addr.Addr().IsLoopback() {
		return false
	}

	wasRenamed := rec.Boot == blackbox.Boot() && listens(rec.Addr)
	return !wasRenamed
}

// rebooted reports whether this host wrote the record and has rebooted since.
func (rec record) rebooted() bool {
	own, _ := os.Hostname()
	return rec.Host == own && rec.Boot != "" && rec.Boot != blackbox.Boot()
}

// listens reports whether a peer may listen at an address; only a refusal proves that none does.
func listens(addr string) bool {
	c, err := net.DialTimeout("tcp", addr, time.Second)
	if err == nil {
		c.Close()
	}
	return !errors.Is(err, syscall.ECONNREFUSED)
}

// Sweep removes the stale records.
func (r Records) Sweep() {
	_ = ownfiles.Do(func() error { // the next reader removes them too
		for _, dir := range r.Dirs {
			sweep(dir)
		}
		return nil
	})
}

// sweep removes the records of launchers that were killed.
func sweep(dir string) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), recordSuffix) {
			readRecord(filepath.Join(dir, e.Name()))
		}
	}
}

// removeSame removes name if it still refers to the open file f.
func removeSame(name string, f *os.File) {
	at, err := os.Stat(name)
	if err != nil {
		return
	}
	if is, err := f.Stat(); err == nil && os.SameFile(at, is) {
		os.Remove(name)
	}
}

// privateFolder creates dir if necessary, and checks that no other user can access it.
func privateFolder(dir string) error {
	if err := xdg.Make(dir); err != nil {
		return err
	}
	st, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	owner, ok := st.Sys().(*syscall.Stat_t)
	switch {
	case !st.IsDir():
		return fmt.Errorf("%s is not a directory", dir)
	case st.Mode().Perm()&0o077 != 0:
		return fmt.Errorf("%s is accessible to other users (mode %04o, expected 0700)", dir, st.Mode().Perm())
	case ok && int(owner.Uid) != os.Getuid() && (os.Getuid() != 0 || strconv.Itoa(int(owner.Uid)) != os.Getenv("SUDO_UID")):
		return fmt.Errorf("%s belongs to another user", dir)
	}
	return nil
}
