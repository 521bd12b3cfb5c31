package launcher

import (
	"bytes"
	"context"
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/urfave/cli/v3"
)

// parsedCharter returns the options of a command line, and the charter of its job.
func parsedCharter(t testing.TB, line string) (*options, jobs.Charter) {
	t.Helper()
	args := strings.Fields(line)
	o := new(options)
	c := command(o, func(_ context.Context, c *cli.Command, o *options) error { return o.parse(c, args[1:]) })
	if err := c.Run(t.Context(), args); err != nil {
		t.Fatal(err)
	}

	charter := o.newCharter(runs.Credential{Secret: []byte("a secret of enough bytes")})
	charter.Hosts = []jobs.Host{{Label: "a", Name: "a", Places: []int{0, 1}}}
	return o, charter
}

// TestAttachedLauncherStartsTheSameWorkers compares the variables of a replacement from either launcher.
func TestAttachedLauncherStartsTheSameWorkers(t *testing.T) {
	for _, flags := range []string{"", "-min-n 2 -max-n 5 -codec half -local 8 -silence 3s -checkpoint ~/saved -checkpoint-every 7 -checkpoint-anew " +
		"-env TOKEN=hidden -metrics 9000 -grace 1m -on-partition prefer=p0 -shares even -start-timeout 0 -elastic-timeout 0 -recover"} {
		first, charter := parsedCharter(t, "ringrun -H a:2 "+flags+" ./prog hidden")
		second, cred, err := optionsOf(charter)
		if err != nil {
			t.Fatal(err)
		}

		envOf := func(o options) []string {
			j := newJob(o, cred, runs.Records{}, new(console.Printer))
			return slices.Compact(j.nextEnv(&worker{slot: j.addHost(hosts.Host{Name: "a"}).add()}))
		}
		if got, want := envOf(second), envOf(*first); !slices.Equal(got, want) {
			t.Errorf("%s:\n%q, want\n%q", flags, got, want)
		}
		if bytes.Contains(charter.Options, []byte("hidden")) {
			t.Errorf("an argument or a variable would be written to the disk: %s", charter.Options)
		}
	}
}

// FuzzCharter checks that a charter from another host leads neither out of the jobs' folder nor to an option of ssh.
func FuzzCharter(f *testing.F) {
	_, charter := parsedCharter(f, "ringrun -H a:2 ./prog")
	text, _ := json.Marshal(charter)
	f.Add(text)
	f.Add(bytes.Replace(text, []byte(`"name":"a"`), []byte(`"name":"-v"`), 1))

	f.Fuzz(func(t *testing.T, text []byte) {
		var c jobs.Charter
		if json.Unmarshal(text, &c) != nil {
			return
		}
		if _, _, err := optionsOf(c); err != nil {
			return
		}

		isOption := func(h jobs.Host) bool { return strings.HasPrefix(h.Name, "-") || strings.HasPrefix(h.Machine, "-") }
		if !filepath.IsLocal(c.ID) || !filepath.IsLocal(c.Run) || slices.ContainsFunc(c.Hosts, isOption) {
			t.Errorf("accepted: %+v", c)
		}
	})
}
