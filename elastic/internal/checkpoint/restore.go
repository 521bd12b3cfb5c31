package checkpoint

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"go.uber.org/zap"
)

// This file resumes a run from a checkpoint folder, before the first step. Restore filters the files by their
// headers, and loads the one with the most steps whose SHA-256 is right. A lineage identifies a training: its
// model, data set and seed.

// A Program is the running program, as Restore needs to know it.
type Program struct {
	Lineage

	// Fits returns an error if the program cannot resume from a checkpoint with this model digest. If it is
	// nil, the digests must be equal.
	Fits func(digest []byte) error
	// FitsData is Fits for the digest of the data set. If it is nil, that digest is not checked.
	FitsData func(digest []byte) error
	// Resume loads a saved state, or fails and changes nothing.
	Resume func(digest []byte, saved io.Reader) error
	// Inherits reports whether the program can resume from a saved state with another Count or Seed. It may be nil.
	Inherits func(saved io.Reader) bool

	anySamples bool // Count and Seed are not known yet
}

// Restore loads the most advanced checkpoint that the program can use, and returns its header and path. If a
// training was started with Anew, only the files of the latest such training count. If there are checkpoints
// and none can be used, refused is the reason.
func (k *Writer) Restore(p Program) (h Header, path, refused string, err error) {
	all, err := list(k.Dir)
	if err != nil {
		return Header{}, "", "", fmt.Errorf("elastic: checkpoints: %w", err)
	}
	if err := writable(k.Dir); err != nil {
		return Header{}, "", "", fmt.Errorf("elastic: no checkpoint could be written: %w", err)
	}
	if k.Anew {
		return Header{}, "", "", nil
	}
	mine, bad := p.choose(all)
	for i, s := range mine {
		h, err := p.restore(s.path)
		if err != nil {
			bad = slices.Insert(bad, i, refusal{s.path, err}) // this reason is more relevant than a header that does not match
			continue
		}
		for _, r := range bad {
			k.Logger.Warn("skipping a checkpoint that this run cannot use", zap.String("file", r.file), zap.Error(r.why))
		}
		k.last = h.Steps
		k.wrote.Store(h.Steps)
		k.Logger.Info("restored", zap.String("file", s.path), zap.Uint64("steps", h.Steps))
		return h, s.path, "", nil
	}
	if len(bad) > 0 {
		refused = bad[0].String()
	}
	return Header{}, "", refused, nil
}

// Peek calls p.Resume for the checkpoint that Restore would load if the samples were the same, and reports whether
// there is one. It leaves all errors to Restore.
func (k *Writer) Peek(p Program) (h Header, found bool) {
	all, err := list(k.Dir)
	if err != nil || k.Anew {
		return Header{}, false
	}

	p.anySamples = true
	mine, _ := p.choose(all)
	for _, s := range mine {
		if h, err := p.restore(s.path); err == nil {
			return h, true
		}
	}
	return Header{}, false
}

// Headers returns the readable headers of the checkpoints in a folder, by path. Of trainings that were started with
// Anew it returns only the latest, as Restore would choose.
func Headers(dir string) map[string]Header {
	all, _ := list(dir) // a folder that cannot be read has none
	headers, latest := map[string]Header{}, ""
	for _, s := range all {
		if h, err := headerOf(s.path); err == nil {
			headers[s.path] = h
			latest = max(latest, h.Begun)
		}
	}

	maps.DeleteFunc(headers, func(_ string, h Header) bool { return h.Begun != latest })
	return headers
}

func headerOf(path string) (Header, error) {
	f, err := os.Open(path)
	if err != nil {
		return Header{}, err
	}
	defer f.Close()
	return readHeader(bufio.NewReader(f))
}

// A refusal is a file that cannot be used, and the reason.
type refusal struct {
	file string
	why  error
}

func (r refusal) String() string {
	return r.file + ": " + strings.TrimPrefix(r.why.Error(), ErrUnusable.Error()+": ")
}

// choose returns the checkpoints of this model and data set that have the latest Begun, the most advanced first.
// It refuses the files of other models and data sets.
func (p Program) choose(all []stored) (mine []stored, refused []refusal) {
	last := ""
	for _, s := range all {
		h, err := p.checkHeader(s.path)
		if err != nil {
			refused = append(refused, refusal{s.path, err})
			continue
		}
		s.begun, last = h.Begun, max(last, h.Begun)
		mine = append(mine, s)
	}
	return slices.DeleteFunc(mine, func(s stored) bool { return s.begun != last }), refused
}

// checkHeader reads the header of a file and checks that it matches the program's model and data set.
func (p Program) checkHeader(path string) (Header, error) {
	h, err := headerOf(path)
	if err != nil {
		return Header{}, err
	}
	if p.FitsData != nil && len(h.Data) > 0 {
		if err := p.FitsData(h.Data); err != nil {
			return Header{}, Unusable("%v", err)
		}
	}
	switch {
	case !p.anySamples && (h.Count != p.Count || h.Seed != p.Seed) && !p.inherits(path):
		hint := ""
		if len(h.Data) == 0 && len(p.Data) > 0 { // files of the first releases have no digest of the data
			hint = "; it is older than version 2 of the rules for tables, so pass -table-rules 1 to ringrun if the samples are a table"
		}
		return Header{}, Unusable("it was saved for %d samples with seed %d, but this run has %d with seed %d%s", h.Count, h.Seed, p.Count, p.Seed, hint)
	case p.Fits != nil:
		if err := p.Fits(h.Digest); err != nil {
			return Header{}, Unusable("it was saved for another model: %v", err)
		}
	case string(h.Digest) != string(p.Digest):
		return Header{}, Unusable("it was saved for another model")
	}
	return h, nil
}

// restore loads one file. It reads the file twice, so that nothing changes before all of it is verified.
func (p Program) restore(path string) (Header, error) {
	f, err := open(path)
	if err != nil {
		return Header{}, err
	}
	defer f.Close()
	return f.Header, p.Resume(f.Digest, bufio.NewReaderSize(f.Saved, pieceBytes))
}
