package control

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/proc"
	"github.com/ringrun/ringrun/cmd/ringrun/internal/runs"
	"github.com/ringrun/ringrun/elastic"
)

// A lastCheckpoint follows the peers of a run that ringrun stop has asked to end, while they save their steps. A detached
// run has no launcher to do that.
type lastCheckpoint struct {
	peers []elastic.StatusPeer // those that have yet to save
	hosts map[string]string    // by name, with the failure of each, or ""
}

func newLastCheckpoint(answers []runs.Answer) *lastCheckpoint {
	l := &lastCheckpoint{hosts: map[string]string{}}
	for _, answer := range answers {
		if answer.Err == nil && answer.Status.LastCheckpoint != "" {
			l.peers = append(l.peers, answer.Peer)
			l.hosts[answer.Status.Host] = ""
		}
	}
	return l
}

// await returns when the peers have saved, and reports how much of grace is left. With isPatient, the time does not count
// before the first peer has ended its step, nor while one writes.
func (l *lastCheckpoint) await(ctx context.Context, client *runs.Client, grace time.Duration, isPatient bool) time.Duration {
	all := len(l.peers)
	deadline := time.Now().Add(grace)
	for len(l.peers) > 0 && time.Now().Before(deadline) && proc.Sleep(ctx, runs.PollEvery) == nil {
		isWriting := l.ask(ctx, client)
		if isPatient && (isWriting || len(l.peers) == all) {
			deadline = time.Now().Add(grace)
		}
	}
	return time.Until(deadline)
}

// ask drops the peers that have ended, and reports whether one of the others is writing.
func (l *lastCheckpoint) ask(ctx context.Context, client *runs.Client) (isWriting bool) {
	var mu sync.Mutex
	l.peers = filter(l.peers, func(p elastic.StatusPeer) bool {
		status, err := client.Status(ctx, p.Addr)
		if err != nil {
			return false
		}

		mu.Lock()
		defer mu.Unlock()
		isWriting = isWriting || status.LastCheckpoint == elastic.CheckpointWriting
		if status.Unsaved != "" {
			l.hosts[status.Host] = status.Unsaved
		}
		return status.LastCheckpoint != ""
	})
	return isWriting
}

// failure returns an error if every host has failed to write the checkpoint.
func (l *lastCheckpoint) failure() (err error) {
	for _, why := range l.hosts {
		if why == "" {
			return nil
		}
		err = errors.New(why)
	}
	return err
}
