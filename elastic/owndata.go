package elastic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/ringrun/ringrun/elastic/internal/checkpoint"
)

// This feature (see features.go) refuses a run whose data files differ between its hosts, or from those of its checkpoint.
// The launcher compares the files. But only the program knows whether its peers have their own data, and only the peer
// which checkpoint it has loaded.

// InputFiles is for launchers: it tells a worker about the files that its program reads. Its JSON is the value of RINGRUN_INPUTS.
type InputFiles struct {
	// Difference names the files in which the hosts differ, with the remedy. It is empty if there are none.
	Difference string `json:"difference,omitempty"`
	// Command is a hash of the program's arguments.
	Command string `json:"command,omitempty"`
	// URL answers an InputsQuestion with an InputsAnswer. It is empty in a run without checkpoints.
	URL string `json:"url,omitempty"`
}

// An InputsQuestion is for launchers: it asks which files the program has read.
type InputsQuestion struct {
	// Earlier is the InputsAnswer.Files of the checkpoint from which the peer has resumed, if any.
	Earlier json.RawMessage `json:"earlier,omitempty"`
	// HasStep is set once the program has computed a step, and so has opened its data.
	HasStep bool `json:"has_step,omitempty"`
	// IsOtherCommand is set if the program's arguments are not those of that checkpoint.
	IsOtherCommand bool `json:"is_other_command,omitempty"`
}

// An InputsAnswer is for launchers: it answers an InputsQuestion.
type InputsAnswer struct {
	// Files describes them. It is set only with HasStep.
	Files json.RawMessage `json:"files,omitempty"`
	// OtherData names the data files that are not as in Earlier.
	OtherData string `json:"other_data,omitempty"`
	// OtherSettings names a file with settings that has changed.
	OtherSettings string `json:"other_settings,omitempty"`
}

// agentTimeout is enough to read the files from a slow disk.
const agentTimeout = 10 * time.Minute

// dataScope is the state of the feature.
type dataScope struct {
	noHooks
	m        *member
	launcher InputFiles

	isOwn   bool // the program has declared that the peers may have different data
	hasStep bool

	files        json.RawMessage // for the next checkpoint
	isUnverified bool            // they are those of a checkpoint that has just been loaded
	changed      string          // how this command differs from that of the checkpoint
}

func (d *dataScope) attach(m *member) feature {
	d.m = m
	_ = json.Unmarshal([]byte(m.cfg.inputFiles), &d.launcher) // without a launcher there is nothing to compare
	return d
}

// AllowOwnData is for adapters. It declares that the peers may have different data, although they name no set.
func AllowOwnData(g *Group) { g.dataScope.isOwn = true }

func (d *dataScope) mayDiffer() bool {
	return d.isOwn || d.m.replica.keepsData()
}

func (d *dataScope) checkHosts() error {
	if d.launcher.Difference == "" || d.mayDiffer() {
		return nil
	}
	return incompatible{errors.New("elastic: " + d.launcher.Difference)}
}

func (d *dataScope) checkBare() error { return d.checkHosts() }

func (d *dataScope) checkSamples(s *Samples) error {
	d.isOwn = d.isOwn || s.Set != ""
	return d.checkHosts()
}

func (d *dataScope) readCheckpoint(h checkpoint.Header) {
	d.files = h.Inputs
	d.isUnverified = h.Inputs != nil

	hasOtherArguments := h.Command != "" && d.launcher.Command != "" && h.Command != d.launcher.Command
	switch {
	case d.m.disk.changed != "":
		d.changed = d.m.disk.changed
	case hasOtherArguments:
		d.changed = "the program has other arguments than before"
	}
}

// beforeSync refuses a checkpoint before any peer gets its state.
func (d *dataScope) beforeSync(ctx context.Context, _ *generation) (bool, error) {
	if !d.isUnverified {
		return true, nil
	}
	d.isUnverified = false
	return true, d.compareFiles(ctx)
}

// checkProgram compares again, since a program may open its files only for its first batch.
func (d *dataScope) checkProgram() error {
	if d.hasStep {
		return nil
	}
	d.hasStep = true
	if err := d.checkHosts(); err != nil {
		return err
	}
	return d.compareFiles(context.Background())
}

func (d *dataScope) compareFiles(ctx context.Context) error {
	if d.launcher.URL == "" || d.mayDiffer() {
		return nil
	}

	defer d.m.setPhase(d.m.setPhase(Computing)) // so that waiting peers report this one as the cause
	question := InputsQuestion{Earlier: d.files, HasStep: d.hasStep, IsOtherCommand: d.changed != ""}
	answer, err := askForInputs(ctx, d.launcher.URL, question)
	if err != nil {
		return fmt.Errorf("elastic: ask this host's agent which files the program has read: %w", err)
	}
	if answer.OtherData != "" && !d.m.disk.Anyway {
		return incompatible{fmt.Errorf("elastic: the checkpoint in %s was trained on other data: %s. Restore that data, start from scratch "+
			"(ringrun -checkpoint-anew), or continue on the new data (ringrun -checkpoint-anyway)", d.m.disk.Dir, answer.OtherData)}
	}

	d.changed = cmp.Or(d.changed, answer.OtherSettings)
	if d.hasStep {
		d.files = answer.Files
	}
	return nil
}

func askForInputs(ctx context.Context, url string, question InputsQuestion) (answer InputsAnswer, err error) {
	body, err := json.Marshal(question)
	if err != nil {
		return answer, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return answer, err
	}

	client := http.Client{Timeout: agentTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return answer, errors.Unwrap(err) // without the URL, which is a secret
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		why, _ := io.ReadAll(io.LimitReader(response.Body, 1<<10))
		return answer, errors.New(string(bytes.TrimSpace(why)))
	}
	return answer, json.NewDecoder(response.Body).Decode(&answer)
}

func (d *dataScope) fillCheckpoint(h *checkpoint.Header) {
	h.Command = d.launcher.Command
	h.Inputs = d.files
}

// checkEnd refuses a changed command that has trained nothing. Until the program returns, more steps may follow.
func (d *dataScope) checkEnd() error {
	disk := &d.m.disk
	if d.changed == "" || disk.Anyway || d.m.sampler.Steps != disk.resumed {
		return nil
	}
	return incompatible{fmt.Errorf("elastic: %s, but nothing was trained, because the checkpoint in %s already has %d steps. So the model is "+
		"that of the earlier command. Start from scratch (ringrun -checkpoint-anew), train for longer, or accept that model (ringrun -checkpoint-anyway)",
		d.changed, disk.Dir, disk.resumed)}
}
