package launcher

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/agent"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/hosts"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/jobs"
	"github.com/ringrun/ringrun/elastic/event"
)

// hostWith returns a host with results. That named "here" is the launcher's.
func hostWith(name string, files ...agent.Written) *hostSlots {
	return &hostSlots{Host: hosts.Host{Name: name, Local: name == "here"}, conn: new(agent.Conn), results: files}
}

// fileOf returns a file of the project /p, which was written at some second.
func fileOf(name string, order uint64, second int64) agent.Written {
	path := filepath.Join("/p", name)
	return agent.Written{Path: path, Home: path, Name: strings.TrimPrefix(name, "../"), SaveOrder: order, Modified: time.Unix(second, 0), Writer: agent.ByRun}
}

func with(file agent.Written, change func(*agent.Written)) agent.Written {
	change(&file)
	return file
}

func mayBeSaved(f *agent.Written) { f.Writer, f.MayBeSaved = agent.ByUnknown, true }

func TestLastVersions(t *testing.T) {
	backup := func(f *agent.Written) { f.IsBackup, f.Path = true, "/backup/"+f.Name }
	for what, tt := range map[string]struct {
		hosts []*hostSlots
		want  string
	}{
		"the launcher's host has saved last": {[]*hostSlots{hostWith("here", fileOf("m", 9, 1)), hostWith("b", fileOf("m", 1, 9))}, ""},
		"another has, by a slow clock":       {[]*hostSlots{hostWith("here", fileOf("m", 1, 9)), hostWith("b", fileOf("m", 9, 1))}, "/p/m:b"},
		"outside of saves the time decides": {[]*hostSlots{
			hostWith("here", fileOf("m", 0, 5)), hostWith("b", with(fileOf("m", 0, 1), func(f *agent.Written) { f.ClockLag = time.Minute })),
		}, "/p/m:b"},
		"the original comes before its backup": {[]*hostSlots{
			hostWith("b", with(fileOf("m", 9, 9), backup)), hostWith("c", fileOf("m", 9, 9)), hostWith("d", fileOf("m", 8, 8)),
		}, "/p/m:c,b"},
		"files that are only listed": {[]*hostSlots{hostWith("b",
			with(fileOf("letter", 0, 1), func(f *agent.Written) { f.Writer = agent.ByUnknown }),
			with(fileOf("download", 0, 1), func(f *agent.Written) { f.IsEarly = true }),
			with(fileOf("1.ckpt", 0, 1), func(f *agent.Written) { f.IsOfRun = true }),
			fileOf("train.log", 0, 1),
		)}, ""},
		"paths outside of the project": {[]*hostSlots{hostWith("b", fileOf("../models/m", 1, 1), fileOf("../etc/m", 1, 1), fileOf("../etc/n", 0, 1))},
			"/models/m:b /p/ringrun-r/etc/m:b"},
		"a namesake that has changed as a worker exited": {[]*hostSlots{
			hostWith("b", fileOf("m", 0, 1)), hostWith("c", with(fileOf("m", 0, 2), mayBeSaved), with(fileOf("n", 0, 2), mayBeSaved)),
		}, "/p/m:c"},
		"hidden files": {[]*hostSlots{hostWith("b", fileOf(".git/config", 0, 1))}, ""},
	} {
		c := collector{origin: "/p", project: "/p", places: []string{"/models"}, run: "r"}
		adoptNamesakes(tt.hosts)
		versions := c.lastVersions(tt.hosts)
		var got []string
		for _, target := range slices.Sorted(maps.Keys(versions)) {
			var names []string
			for _, v := range versions[target] {
				names = append(names, v.host.Name)
			}
			got = append(got, target+":"+strings.Join(names, ","))
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: %q, want %q", what, got, tt.want)
		}
	}
}

func TestOutdatedResultIsAFailure(t *testing.T) {
	c := collector{origin: "/p", project: t.TempDir(), run: "r"}
	if err := os.WriteFile(filepath.Join(c.project, "m"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	later := time.Now().Unix() + 9

	for _, tt := range []struct {
		file agent.Written
		want string
	}{
		{fileOf("m", 1, later), "host b cannot be reached"},
		{fileOf("new", 1, later), "host b cannot be reached"},
		{fileOf("new", 0, later), "<nil>"},
		{with(fileOf("m", 0, later), mayBeSaved), "m may be outdated"},
		{with(fileOf("new", 0, later), mayBeSaved), "<nil>"},
	} {
		lost := hostWith("b", tt.file)
		lost.away = true
		if err := c.collect(context.Background(), []*hostSlots{lost}); !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%+v: %v, want %s", tt.file, err, tt.want)
		}
	}
}

func TestJoiningHostAddsNoName(t *testing.T) {
	job := func(id, run, join string, isLive bool) (f jobs.Found) {
		f.Charter = jobs.Charter{Format: jobs.Format, ID: id, Run: run, Hosts: []jobs.Host{{Label: "a", Name: "a"}}}
		f.Options = fmt.Appendf(nil, `{"workers":1,"join":[%s]}`, join)
		f.Live, f.Finished = isLive, !isLive
		return f
	}
	for want, all := range map[string][]jobs.Found{
		"live":     {job("added", "r", `"a:1"`, true), job("live", "r", "", true)},
		"finished": {job("added", "r", `"a:1"`, false), job("finished", "r", "", false), job("older", "r", "", false)},
		"added":    {job("added", "r", `"a:1"`, true), job("first", "r", "", false)},
		"":         {job("one", "r", "", true), job("another", "s", "", true)},
	} {
		chosen, err := chooseJob(all)
		if (want == "") != (err != nil) || (err == nil && chosen.ID != want) {
			t.Errorf("got %s, %v; want %q", chosen.ID, err, want)
		}
	}
}

func TestOneHostWithTheLastCheckpointIsEnough(t *testing.T) {
	p := new(pool)
	p.checkpoints.add(0, event.Event{Steps: 5})
	p.checkpoints.add(0, event.Event{Steps: 9, Error: "no space"})
	if p.lostSteps() != "no space" {
		t.Error("an earlier checkpoint hides the loss")
	}
	p.checkpoints.add(0, event.Event{Steps: 9})
	if lost := p.lostSteps(); lost != "" {
		t.Errorf("another host has the steps: %s", lost)
	}
}
