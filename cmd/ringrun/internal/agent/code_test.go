package agent

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/remote"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/sources"
	"github.com/ringrun/ringrun/elastic/event"
)

// A peer that has joined imports an edited module, while a long report of it is half written.
func TestLateImportOfAnEditedModule(t *testing.T) {
	var sent bytes.Buffer
	a := &agent{out: json.NewEncoder(&sent)}
	a.code.sources = sources.NewHost("/project", time.Now(), []sources.File{{Name: "my plots.py", Hash: "first"}})
	watch := &codeWatch{agent: a, mayRefuse: true}
	watch.follow(event.Event{Kind: event.View}, 0, nil)

	if _, isReport := watch.filter([]byte("a long \x00source other 1 /project/my plots.py")); isReport {
		t.Error("half a report is passed on")
	}
	if report, _ := watch.filter([]byte("report")); string(report) != "a long report" {
		t.Errorf("got the report %q", report)
	}
	if watch.isRefused || !strings.Contains(sent.String(), "has loaded /project/my plots.py") {
		t.Errorf("want only a warning, got %s", &sent)
	}
}

func TestScriptNeedsTheRunsRingrun(t *testing.T) {
	err := new(agent).checkSources(Start{Script: &remote.Script{Ringrun: "0.0.1"}})
	if err == nil || !strings.Contains(err.Error(), "the run uses ringrun 0.0.1") {
		t.Errorf("got %v, want the run's version", err)
	}
}
