package jobs

import (
	"context"
	"crypto/hmac"
	"errors"
	"os"
	"slices"
)

// A Query selects jobs. Its empty fields match every job.
type Query struct {
	Name       string `json:"name,omitempty"` // of the run, or the job's ID
	Key        []byte `json:"key,omitempty"`
	Checkpoint string `json:"checkpoint,omitempty"`
}

func (q Query) matches(c Charter) bool {
	return (q.Name == "" || q.Name == c.Run || q.Name == c.ID) &&
		(q.Key == nil || hmac.Equal(q.Key, c.Key)) &&
		(q.Checkpoint == "" || q.Checkpoint == c.Checkpoint)
}

// A Found is what some hosts know about a job.
type Found struct {
	Greeting
	Live      bool `json:"live,omitempty"` // it has an agent
	Finished  bool `json:"finished,omitempty"`
	Collected bool `json:"collected,omitempty"`
}

// Find returns the matching jobs of this host, the newest first.
func Find(ctx context.Context, q Query) (all []Found) {
	for _, c := range charters() {
		if !q.matches(c) {
			continue
		}

		found := Found{Greeting: Greeting{Charter: c}, Finished: c.has(Finished), Collected: c.has(Collected)}
		for _, dir := range c.posts() {
			conn, greeting, err := c.call(ctx, dir)
			if err == nil {
				conn.Close()
				found.Greeting = greeting
			}
			if err == nil || errors.Is(err, os.ErrDeadlineExceeded) { // the agent may be suspended
				found.Live = true
				break
			}
		}
		all = append(all, found)
	}
	return all
}

// Merge combines the answers of several hosts into one for each job, the newest job first.
func Merge(answers []Found) (all []Found) {
	for _, next := range answers {
		i := slices.IndexFunc(all, func(f Found) bool { return f.ID == next.ID })
		if i < 0 {
			all = append(all, next)
			continue
		}

		f := &all[i]
		f.Update(next.Charter)
		f.Term = max(f.Term, next.Term)
		f.Live = f.Live || next.Live
		f.Finished = f.Finished || next.Finished
		f.Collected = f.Collected || next.Collected
	}

	slices.SortStableFunc(all, func(a, b Found) int { return b.Began.Compare(a.Began) })
	return all
}

// Update takes over what another copy of the charter has in addition. It reports whether that is a later revision.
func (c *Charter) Update(other Charter) (isLater bool) {
	if c.Private == nil {
		c.Private = other.Private
	}
	if other.Revision <= c.Revision {
		return false
	}

	c.Revision = other.Revision
	c.Detached = other.Detached
	c.Hosts = other.Hosts
	return true
}
