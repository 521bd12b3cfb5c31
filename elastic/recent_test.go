package elastic

import (
	"maps"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic/event"
)

// recentEvents holds the last events of each peer of a cluster, to distinguish a slow test from a stuck one.
type recentEvents struct {
	mu     sync.Mutex // guards byPeer
	byPeer map[string][]timedEvent
}

type timedEvent struct {
	event.Event
	at time.Time
}

const eventsPerPeer = 30

// add records an event. Of consecutive steps it keeps only the last.
func (r *recentEvents) add(id string, e event.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byPeer == nil {
		r.byPeer = map[string][]timedEvent{}
	}

	kept := r.byPeer[id]
	switch n := len(kept); {
	case n > 0 && e.Kind == event.Step && kept[n-1].Kind == event.Step:
		kept = kept[:n-1]
	case n == eventsPerPeer:
		kept = kept[1:]
	}
	r.byPeer[id] = append(kept, timedEvent{e, time.Now()})
}

// logAfter logs the events and all goroutines if the test is still running after d.
func (r *recentEvents) logAfter(t testing.TB, d time.Duration) {
	logged := make(chan struct{})
	timer := time.AfterFunc(d, func() {
		defer close(logged)
		r.log(t)
	})
	t.Cleanup(func() {
		if !timer.Stop() {
			<-logged
		}
	})
}

func (r *recentEvents) log(t testing.TB) {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1) // writing to a Builder cannot fail
	t.Logf("the cluster is close to its deadline; %s", &stacks)

	r.mu.Lock()
	defer r.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(r.byPeer)) {
		for _, e := range r.byPeer[id] {
			age := time.Since(e.at).Round(time.Millisecond)
			t.Logf("%s, %v ago: %s, view %d, step %d %v %s %s", e.ID, age, e.Kind, e.Epoch, e.Steps, e.Peers, e.For, e.Error)
		}
	}
}
