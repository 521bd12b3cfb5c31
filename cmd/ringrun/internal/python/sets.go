package python

import (
	"context"
	"slices"

	"github.com/ringrun/ringrun/elastic"
)

// setNews is what a script must know about the named sets of the run; see sets.py.
type setNews struct {
	All       []elastic.Set `json:"all,omitempty"`
	Holders   []int         `json:"holders,omitempty"`
	SavesCopy bool          `json:"savesCopy,omitempty"`
}

// nameSet answers with all sets, so that the script knows the length of an epoch before it trains.
func (p *peer) nameSet(ctx context.Context) error {
	sets, err := p.group.Sets(ctx, p.script.request.Samples.elastic())
	if err != nil {
		return err
	}
	return p.reply(ctx, answer{Sets: &setNews{All: sets}})
}

// addSetNews adds the sets to an answer if they have changed since the script last got them.
func (p *peer) addSetNews(a *answer) {
	if p.samples.Set == "" {
		return
	}

	now := setNews{SavesCopy: p.guide.SavesCopy()}
	now.All, now.Holders = p.guide.Sets()
	if slices.Equal(now.All, p.sets.All) && slices.Equal(now.Holders, p.sets.Holders) && now.SavesCopy == p.sets.SavesCopy {
		return
	}
	p.sets = now
	a.Sets = &now
}

// isPrivate reports whether the script trains with epsilon=.
func (p *peer) isPrivate() bool { return elastic.ClipperOf(p.group.Group) != nil }
