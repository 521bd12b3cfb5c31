package elastic

import "github.com/ringrun/ringrun/elastic/event"

// dataScope tells the launcher whether this peer may have its own data. If not, the launcher names the files in which
// this host differs from its own.
type dataScope struct {
	noHooks
	m          *member
	isReported bool
}

func (d *dataScope) attach(m *member) feature {
	d.m = m
	return d
}

// AllowOwnData is for adapters. It declares that the peers may have different data, although they name no set.
func AllowOwnData(g *Group) { g.dataScope.report(true) }

func (d *dataScope) checkSamples(s *Samples) error {
	d.report(s.Set != "")
	return nil
}

// checkProgram serves a program that does not call Shards.
func (d *dataScope) checkProgram() error {
	d.report(false)
	return nil
}

func (d *dataScope) report(isOwn bool) {
	if d.isReported {
		return
	}
	d.isReported = true

	kind := event.SameData
	if isOwn {
		kind = event.OwnData
	}
	d.m.emit(event.Event{Kind: kind})
}
