package releases

import (
	"archive/zip"
	"cmp"
	"encoding/json"
	"flag"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/ring/ringtest"
)

// releases lists the commits that users have, the oldest first.
var releases = []string{"ee8ae12", "8faea9a", "01b817e", "dd65944", "61ee11f", "162cbb5", "448a37b", "8131332e"}

// A scenario is a kind of stored files. Each release has run write and then read. Today's code must find the same with
// read, in the files that the release has written.
type scenario struct {
	name  string
	since string        // the first release that has such files
	tier  ringtest.Tier // the default is the merge tier
	write func(u user, release string)
	read  func(u user, release string) (findings string)
}

func (s scenario) from(release string) scenario {
	s.since = release
	return s
}

func (s scenario) inFullTier() scenario {
	s.tier = ringtest.Full
	return s
}

func isSince(release, first string) bool {
	return slices.Index(releases, release) >= slices.Index(releases, first)
}

// A collection has the files that a release has written in some scenarios. It is never changed, so later scenarios for the same
// release get a further collection.
type collection struct {
	name, release string
	scenarios     []scenario
}

func collections() (all []collection) {
	for _, release := range releases {
		scenarios := slices.Concat(goScenarios, tableScenarios, scriptScenarios, hostScenarios)
		scenarios = slices.DeleteFunc(scenarios, func(s scenario) bool { return !isSince(release, s.since) })
		all = append(all, collection{release, release, scenarios})
	}
	return append(all,
		collection{lastWithProbes + "-habits", lastWithProbes, habitScenarios},
		collection{lastWithJoin + "-join", lastWithJoin, joinScenarios},
	)
}

// archive has a home folder for each scenario.
func (c collection) archive() string { return "testdata/stored/" + c.name + ".zip" }

// findings is a JSON object with a text for each scenario.
func (c collection) findings() string { return "testdata/stored/" + c.name + ".json" }

func TestStoredFiles(t *testing.T) {
	ringtest.NeedTier(t, ringtest.Merge)
	for _, c := range collections() {
		var findings map[string]string
		if err := json.Unmarshal([]byte(readFile(t, c.findings())), &findings); err != nil {
			t.Fatal(err)
		}

		for _, s := range c.scenarios {
			t.Run(c.name+"/"+s.name, func(t *testing.T) {
				ringtest.NeedTier(t, max(s.tier, ringtest.Merge))
				t.Parallel()

				want, isRecorded := findings[s.name]
				if got := s.read(c.unpack(t, s.name), c.release); !isRecorded || !isNear(got, want) {
					t.Errorf("today's code finds\n%s\nand the release has found\n%s", got, want)
				}
			})
		}
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// unpack returns a user who has the files that a release has written in a scenario.
func (c collection) unpack(t *testing.T, scenario string) user {
	t.Helper()
	archive, err := zip.OpenReader(c.archive())
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()

	u := newUser(t)
	home, err := fs.Sub(archive, scenario)
	if err == nil {
		err = os.CopyFS(u.home, home)
	}
	if err != nil {
		t.Fatal(err)
	}
	u.run("chmod -R go-rwx", u.home)
	u.adoptJobs()
	return u
}

var fraction = regexp.MustCompile(`-?\d+\.\d+(e[-+]\d+)?`)

// isNear reports whether two texts are equal, apart from the rounding of their fractions. Kernels and processors differ in that.
func isNear(a, b string) bool {
	areClose := func(a, b string) bool {
		x, _ := strconv.ParseFloat(a, 64) // the pattern has matched
		y, _ := strconv.ParseFloat(b, 64)
		return math.Abs(x-y) <= 1e-4*max(math.Abs(y), 0.1)
	}
	return slices.Equal(fraction.Split(a, -1), fraction.Split(b, -1)) &&
		slices.EqualFunc(fraction.FindAllString(a, -1), fraction.FindAllString(b, -1), areClose)
}

var record = flag.String("record", "", "write the stored files of the release that is checked out in this `folder`")

func isRecording() bool { return *record != "" }

// TestRecord adds the collections of a release that testdata/stored lacks. Their files have the name of this host.
func TestRecord(t *testing.T) {
	if !isRecording() {
		t.Skip("only run with -record")
	}
	head, err := exec.Command("git", "-C", *record, "rev-parse", "HEAD").Output()
	i := slices.IndexFunc(releases, func(release string) bool { return strings.HasPrefix(string(head), release) })
	if i < 0 {
		t.Fatalf("the commit %q is not among the releases: %v", head, err)
	}

	for _, c := range collections() {
		if _, err := os.Stat(c.archive()); c.release == releases[i] && err != nil {
			c.record(t)
		}
	}
}

func (c collection) record(t *testing.T) {
	homes := t.TempDir()
	findings := map[string]string{}
	for _, s := range c.scenarios {
		u := newUser(t)
		s.write(u, c.release)
		u.run("rm -rf ../.cache ../.triton __pycache__")
		u.run("cp -r", u.home, filepath.Join(homes, s.name))
		findings[s.name] = s.read(u, c.release)
	}

	text, err := json.MarshalIndent(findings, "", "\t")
	if err == nil {
		err = os.WriteFile(c.findings(), append(text, '\n'), 0o644)
	}
	if err := cmp.Or(err, pack(c.archive(), homes)); err != nil {
		t.Fatal(err)
	}
}

func pack(path, dir string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	archive := zip.NewWriter(f)
	return cmp.Or(archive.AddFS(os.DirFS(dir)), archive.Close(), f.Close())
}

// steady returns options of ringrun with which a busy machine neither loses a peer nor changes the shares.
func steady(release string) string {
	if release == "ee8ae12" && isRecording() { // its shares are always even
		return "-silence 1m"
	}
	return "-silence 1m -shares even"
}

// unprotected returns the option with which fewer than three sites train. The releases needed none.
func unprotected() string {
	if isRecording() {
		return ""
	}
	return "-secure off"
}

// interrupt runs a program on two peers, and keeps only a checkpoint from the middle, as if the run had crashed there.
func (u user) interrupt(release string, args ...string) {
	u.Helper()
	u.run(append([]string{u.ringrun(), steady(release), "-n 2 -checkpoint saved -checkpoint-every 1 -checkpoint-keep 1000"}, args...)...)

	all, _ := filepath.Glob(u.path("saved/*.ckpt")) // the pattern is valid
	if len(all) < 3 {
		u.Fatalf("the checkpoints are %q, want several", all)
	}
	u.run(append([]string{"rm"}, slices.Delete(all, len(all)/2, len(all)/2+1)...)...)
	u.run("rm -rf ../.local")
}

// resume continues the run of interrupt, and returns the result that its program prints last.
func (u user) resume(release string, args ...string) string {
	u.Helper()
	out := u.run(append([]string{u.ringrun(), steady(release), "-n 2 -checkpoint saved"}, args...)...)
	u.expect(out, "goes on from step")
	return u.last(out, `result: (.*)`)
}

// resumed returns the scenario in which a command is interrupted, and then repeated.
func resumed(name, since string, command func(u user) []string) scenario {
	return scenario{
		name:  name,
		since: since,
		write: func(u user, release string) { u.interrupt(release, command(u)...) },
		read:  func(u user, release string) string { return u.resume(release, command(u)...) },
	}
}
