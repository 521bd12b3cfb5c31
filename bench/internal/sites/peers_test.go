package sites

import (
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/elastic/event"
	"github.com/ringrun/ringrun/elastic/loop"
	"github.com/ringrun/ringrun/membership"
)

// An address is a Config.Report that delivers where its peer listens.
type address chan string

func (a address) Write(line []byte) (int, error) {
	var e event.Event
	err := json.Unmarshal(line, &e)
	if e.Kind == event.Listening {
		a <- e.Addr
	}
	return len(line), err
}

// runSites runs a program at each of some sites, whose peers count as those of different hosts.
func runSites(t testing.TB, sites int, between elastic.Between, program func(site int, t *loop.Trainer)) {
	cfg := elastic.Config{Size: sites, Transport: "tcp", Silence: time.Minute, Budgets: t.TempDir(), Between: between}
	cfg.Membership = membership.Config{Run: "sites", Secret: []byte("a secret of the benchmark")}

	var running sync.WaitGroup
	defer running.Wait()
	for site := range sites {
		listening := make(address, 1)
		own := cfg
		own.Report = listening
		own.Host = fmt.Sprint("host", site)
		own.Membership.ID = fmt.Sprint("p", site)
		own.Membership.Found = site == 0

		running.Go(func() {
			defer close(listening)
			trainer, err := loop.Join(t.Context(), loop.With(own))
			if err == nil {
				program(site, trainer)
				err = trainer.Close()
			}
			if err != nil {
				t.Error(err)
			}
		})
		if site == 0 {
			cfg.Membership.Join = []string{<-listening}
		}
	}
}
