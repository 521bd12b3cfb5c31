package remote

import (
	"archive/tar"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/datafiles"
)

// Every host gets the program: an executable, or a script's Python files. All other files of the project are its data.
// The launcher asks each host what it has (inquiry.go), compares that (compare.go), chooses what to send (choice.go), and
// packs and sends that here.

// Data is the project of a program without its code.
type Data struct {
	Project
	// Withheld is the reason why no host gets any, or "". It continues the word "because".
	Withheld string
	// IsSecret is set if each host is a site, whose files are not compared.
	IsSecret bool
	// Own matches the files that are neither compared nor sent.
	Own datafiles.Patterns
	// HasSeveralHosts is set if the run may have more than one other host.
	HasSeveralHosts bool

	script *Script  // nil for any other program
	args   []string // those that may be paths

	// isSecondHand is set if this launcher has attached, so that its own host may lack the files too.
	isSecondHand bool
	// received is the copy that such a launcher has got from a host of the run, or "".
	received string

	listing sync.Once
	listed  inventory
	sums    func() *datafiles.Sums
	asked   sync.Map // its keys are the hosts that have answered

	mu       sync.Mutex        // guards the fields below, and is held while an archive is packed
	archives map[string]packed // by the names of their entries
	unknown  []hostData
}

// packed is the result of packing some of the data. path is "" if there is nothing to send.
type packed struct {
	path string
	err  error
}

// NewData describes the data of a program that is started in dir. omit is Project.Omit.
func NewData(p Program, args []string, dir string, omit []string) *Data {
	d := &Data{Project: Project{Folder: dir, Root: dir, Omit: omit}, script: p.Script, args: args}
	d.sums = sync.OnceValue(func() *datafiles.Sums { return datafiles.OpenSums(d.Root) })
	if p.Script != nil {
		d.Project = p.Script.Project
		if dir != d.Root {
			d.args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return !filepath.IsAbs(arg) })
		}
		return d
	}

	d.Home, _ = os.UserHomeDir() // without one, no path is in it
	if !p.source && p.path != "" {
		d.Omit = append(slices.Clone(omit), p.path)
	}

	switch {
	case !d.mayBeRoot(dir):
		d.Withheld = "it is a home directory or a shared one, and not a project's own"
	case !isWithin(p.path, dir):
		d.Withheld = "the program is outside of it"
	}
	return d
}

// SetSecondHand prepares the Data for a launcher that has attached. earlier is what the hosts of the run have got. archive
// is a copy of one of their Archives, or "". Without it, this host's own directory supplies the files.
func (d *Data) SetSecondHand(earlier []Delivery, archive string) {
	d.isSecondHand = true
	d.received = archive
	for _, delivery := range earlier {
		d.Home = cmp.Or(delivery.Home, d.Home)
	}
	if archive != "" {
		d.listing.Do(func() { d.listed = d.listArchive(archive) })
	}

	// Only the first launcher has known whether the files of a Go program may be sent.
	if d.script == nil {
		d.Withheld = "no host of the run has received a copy"
		if archive != "" || slices.ContainsFunc(earlier, func(e Delivery) bool { return e.Added != "" }) {
			d.Withheld = ""
		}
	}
}

// slowInquiry is the time after which the user learns what the launcher waits for.
const slowInquiry = 10 * time.Second

// Deliver asks a host for the program's Data, and sends what it lacks. self is the path of ringrun there.
func (in *Installer) Deliver(ctx context.Context, r *Remote, self string) (Delivery, error) {
	d := in.Prog.Data
	if d == nil {
		return Delivery{}, nil
	}
	if d.Root == "" || (r.SeesProject && !d.isSecondHand) {
		return Delivery{Home: d.Home, IsShared: r.SeesProject}, nil
	}

	slow := time.AfterFunc(slowInquiry, func() {
		in.Out.Note("comparing the data of host %s; each file is read once, unless -own-files names it", r.Host.Name)
	})
	defer slow.Stop()
	found, err := r.ask(ctx, self, d.inquiry(r.Host.Name))
	if err != nil {
		return Delivery{}, fmt.Errorf("host %s: look for the files of %s: %w", r.Host.Name, d.Root, err)
	}

	return in.deliver(ctx, r.Host.Name, found, func(archive string) (string, error) {
		slow.Stop()
		return in.sendArchive(ctx, r, self, archive)
	})
}

// inquiry returns the question for a host.
func (d *Data) inquiry(host string) inquiry {
	inv := d.inventory()
	q := inquiry{
		Project: d.Project, Inner: inv.listing, Outer: inv.outer, Entries: inv.entries, OuterNames: inv.outerNames, Own: d.Own,
		AsksHome: d.script == nil || d.Root != d.Folder, NeedsSums: !d.IsSecret, NeedsAllSums: d.HasSeveralHosts,
	}
	if first, wasAsked := d.asked.LoadOrStore(host, time.Now()); wasAsked {
		q.Age = time.Since(first.(time.Time))
	}
	return q
}

// deliver is Deliver after the host's answer. send copies an archive to the host, and returns its path there.
func (in *Installer) deliver(ctx context.Context, host string, found finding, send func(archive string) (string, error)) (Delivery, error) {
	d := in.Prog.Data
	c := d.choose(found)
	difference := d.refusal(host, found, c.comparison)
	d.sums().Save()

	sent, err := in.packFor(ctx, c)
	if err == nil && sent != "" {
		if sent, err = send(sent); err != nil {
			err = fmt.Errorf("host %s gets no copy of %s: %w", host, d.Root, withRemedy(host, err))
		}
	}
	if err != nil {
		return Delivery{}, err
	}

	delivery := d.describe(c, sent)
	delivery.Difference = difference
	delivery.Advice = d.advice(host, c)
	return delivery, nil
}

// packFor returns the tar file with what a choice sends, or "" if that is nothing. Hosts that lack the same files share one.
func (in *Installer) packFor(ctx context.Context, c choice) (string, error) {
	d := in.Prog.Data
	d.mu.Lock()
	defer d.mu.Unlock()

	names := c.send
	if len(names) == 0 && !c.isWhole {
		return "", nil
	}

	key := strings.Join(names, "\x00")
	result, isKnown := d.archives[key]
	if isKnown {
		return result.path, result.err
	}

	if c.isWhole {
		result.path, result.err = in.packData(ctx)
	} else {
		result.path, result.err = in.packPart(ctx, names)
	}
	if d.archives == nil {
		d.archives = map[string]packed{}
	}
	d.archives[key] = result
	return result.path, result.err
}

// packData returns the tar file of the program's Data, or "" if there is nothing to send.
func (in *Installer) packData(ctx context.Context) (string, error) {
	d := in.Prog.Data
	if d.received != "" {
		return d.received, nil
	}

	list := d.inventory().small
	if list.bytes > folderBytes {
		return "", fmt.Errorf("%s is copied to hosts that lack it, but it holds %s, and the limit is %s: move the data elsewhere, "+
			"or put it on each host yourself, or name what is not to be sent in -own-files",
			d.Root, console.Size(list.bytes), console.Size(folderBytes))
	}
	if len(list.left) > 0 {
		in.Out.Note("other hosts get a copy of %s, but not of %s (more than %s or %d files): put these files on each host yourself, "+
			"in the project's directory", d.Root, console.Few(list.left), console.Size(entryBytes), entryFiles)
	}

	// With the code in the archive, every edit would send all data again.
	names := slices.DeleteFunc(slices.Clone(list.names), func(name string) bool { return d.isCode(name) && !isFolder(d.path(name)) })

	// A script's folders come with its code.
	isNeeded := func(name string) bool { return d.script == nil || !isFolder(d.path(name)) }
	if !slices.ContainsFunc(names, isNeeded) {
		return "", nil
	}
	return in.writeArchive(ctx, &d.Project, "folder.tar", names)
}

// packPart returns a tar file with some entries of the program's Data, and the folders above them.
func (in *Installer) packPart(ctx context.Context, names []string) (string, error) {
	d := in.Prog.Data
	isChosen := foldersOf(slices.Values(names))
	for _, name := range names {
		isChosen[name] = true
	}

	// The next launch uses the same file names again, so that the archives do not pile up.
	parts := len(d.archives)
	if _, hasWhole := d.archives[""]; hasWhole {
		parts--
	}
	base := fmt.Sprintf("part-%d.tar", parts+1)
	if d.received == "" {
		return in.writeArchive(ctx, &d.Project, base, slices.Sorted(maps.Keys(isChosen)))
	}

	return in.writeTar(ctx, &d.Project, base, func(part *tar.Writer) error {
		return readArchive(d.received, func(h *tar.Header, r io.Reader) error {
			if !isChosen[h.Name] {
				return nil
			}
			if err := part.WriteHeader(h); err != nil {
				return err
			}
			_, err := io.Copy(part, r)
			return err
		})
	})
}

// sendArchive returns the path of an archive on a host, after copying it if necessary.
func (in *Installer) sendArchive(ctx context.Context, r *Remote, self, archive string) (string, error) {
	if r.Host.Local {
		return archive, nil
	}

	files, err := in.hash([]string{archive})
	if err != nil {
		return "", err
	}
	found, err := r.findFiles(ctx, files)
	if err != nil || found[0] != "" {
		return found[0], err
	}
	return files[0].In(r.Dir), r.Put(ctx, files[0], self, in.Out)
}
