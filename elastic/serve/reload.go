package serve

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"reflect"
	"time"

	"go.uber.org/zap"

	"github.com/ringrun/ringrun/elastic/serve/internal/modelfile"
)

// versionDigits is the length of a version's name.
const versionDigits = 16

// watch reloads the model whenever its file changes, until ctx is done.
func (s *Server) watch(ctx context.Context, file *modelfile.Watcher) {
	lastFailure := "" // a file that stays missing or unreadable is reported once
	for {
		select {
		case <-time.After(s.config.PollInterval):
		case <-ctx.Done():
			return
		}
		if !file.Changed() {
			continue
		}

		err := s.reload(ctx, file, s.config.PollInterval)
		switch {
		case err == nil:
			lastFailure = ""
		case ctx.Err() != nil, errors.Is(err, modelfile.ErrChanging):
			// The file is not known to be damaged.
		case err.Error() != lastFailure:
			lastFailure = err.Error()
			s.metrics.loadFailures.Inc()
			s.config.Logger.Error("refused the model file; the current version stays in use", zap.String("version", s.Version()), zap.Error(err))
		}
	}
}

// reload makes the file's contents the current version, if they stay unchanged for the time settle and hold a working
// model. Requests in progress keep the version with which they began.
func (s *Server) reload(ctx context.Context, file *modelfile.Watcher, settle time.Duration) error {
	contents, err := file.Read(ctx, settle)
	if err != nil {
		return err
	}

	hash := sha256.Sum256(contents)
	id := hex.EncodeToString(hash[:])[:versionDigits]
	old := s.current.Load()
	if old != nil && old.id == id {
		return nil
	}

	v, err := loadVersion(s.config, id, contents)
	if err != nil {
		return fmt.Errorf("load version %s of %s: %w", id, file.Path, err)
	}
	if old != nil && !reflect.DeepEqual(v.signature, old.signature) {
		return fmt.Errorf("version %s of %s has the tensors %+v, but clients expect %+v: restart the server to change them",
			id, file.Path, v.signature, old.signature)
	}
	if old != nil {
		if what := changedMeaning(old, v); what != "" {
			return fmt.Errorf("version %s of %s changes the %s, on which clients depend: restart the server to use it", id, file.Path, what)
		}
	}

	s.metrics.loads.Inc()
	s.current.Store(v)
	s.config.Logger.Info("loaded the model", zap.String("path", file.Path), zap.String("version", id))
	if v.sampleTime > s.config.Target {
		s.config.Logger.Warn("a forward pass with one row takes longer than the latency target",
			zap.Duration("pass", v.sampleTime), zap.Duration("target", s.config.Target))
	}
	return nil
}
