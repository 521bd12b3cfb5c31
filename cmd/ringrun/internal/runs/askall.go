package runs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/ringrun/ringrun/cmd/ringrun/internal/console"
	"github.com/ringrun/ringrun/elastic"
	"github.com/ringrun/ringrun/membership"
)

// Client.All, which finds all peers of a run and collects their status, for status, top, stop and other
// commands. It follows the addresses in the answers, and merges the result with the launcher's worker list.

// An Answer is the status of one peer, or the error of asking it.
type Answer struct {
	elastic.Status
	Peer elastic.StatusPeer
	Err  error
}

// Why is the text of Err without the peer's address.
func (an Answer) Why() string {
	return strings.TrimPrefix(an.Err.Error(), "peer at "+an.Peer.Addr+": ")
}

// AskLimit is the overall timeout of All.
const AskLimit = 4 * AskTimeout

// mentionTimeout replaces AskTimeout when only addresses outside any view have yet to answer. Most are those of
// peers that have gone with their host.
const mentionTimeout = time.Second

// All asks the known peers concurrently, then the peers that they name, and so on, so it finds all parts
// of a group that has split. It gives up when no answer has arrived for AskTimeout, which allows for many
// peers on few processors. Workers that cannot be asked are added from their launcher's list.
func (a *Client) All(ctx context.Context) ([]Answer, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, AskLimit, ErrMute)
	defer cancel()
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	late := time.AfterFunc(AskTimeout, func() { giveUp(ErrMute) })
	defer late.Stop()

	// A peer behind a NAT that is not reached is asked again when a better relay is known: a peer of this
	// host, and then one that can be dialed.
	const local, dialable = 1, 2
	relay, relayWas := 0, map[string]int{} // the best so far, and when each address was asked
	var hidden []Answer
	asked, pending := map[string]bool{}, map[string]bool{}
	answers := make(chan Answer)
	ask := func(p elastic.StatusPeer) {
		if p.Addr == "" || asked[p.Addr] {
			return
		}
		asked[p.Addr], pending[p.Addr], relayWas[p.Addr] = true, true, relay
		go func() {
			s, err := a.ask(ctx, p.Addr)
			answers <- Answer{s, p, err}
		}()
	}
	for _, addr := range a.Known() {
		ask(elastic.StatusPeer{Addr: addr})
	}
	for _, w := range a.Workers() { // some have only just started to listen
		ask(elastic.StatusPeer{ID: w.ID, Addr: w.Addr})
	}
	mentioned := map[string]bool{} // addresses named outside any view: witnesses, or peers that never joined
	var got []Answer
	for len(pending) > 0 {
		an := <-answers
		delete(pending, an.Peer.Addr)
		if an.Err == nil {
			late.Reset(AskTimeout)
			if relay = max(relay, local); !membership.OnlyDialsOut(an.Peer.Addr) {
				relay = dialable
			}
			an.Peer.ID = an.ID
			for _, p := range an.Peers {
				delete(mentioned, p.Addr)
				ask(p)
			}
			for _, addr := range an.Others {
				if !asked[addr] {
					mentioned[addr] = true
				}
				ask(elastic.StatusPeer{Addr: addr})
			}
		}
		if an.Err != nil && membership.OnlyDialsOut(an.Peer.Addr) {
			hidden = append(hidden, an)
		} else {
			got = append(got, an)
		}
		hidden = slices.DeleteFunc(hidden, func(an Answer) bool {
			again := relayWas[an.Peer.Addr] < relay
			if again {
				delete(asked, an.Peer.Addr)
				ask(an.Peer)
			}
			return again
		})
		if !slices.ContainsFunc(slices.Collect(maps.Keys(pending)), func(addr string) bool { return !mentioned[addr] }) {
			late.Reset(mentionTimeout)
		}
	}
	return a.mergeWorkers(append(got, hidden...), mentioned)
}

// ErrMute is the error of a peer that does not answer in time.
var ErrMute = fmt.Errorf("no answer within %v", AskTimeout)

// mergeWorkers adds the listed workers that have no answer, drops departed peers, and sorts by rank.
func (a *Client) mergeWorkers(got []Answer, mentioned map[string]bool) ([]Answer, error) {
	names := map[string]elastic.StatusPeer{} // by address, in the newest view
	rank := map[string]int{}
	for i, p := range NewestView(got) {
		names[p.Addr], rank[p.ID] = p, i
	}
	workers := a.Workers()
	lives := len(workers) > 0
	var all []Answer
	var err error
	answered := map[string]bool{} // a peer behind a router may answer at two addresses
	for _, an := range got {
		if an.Err == nil && answered[an.ID] {
			continue
		}
		answered[an.ID] = true // that of an error is ""
		i := slices.IndexFunc(workers, an.isOf)
		if an.Err != nil {
			if err == nil || !errors.Is(an.Err, syscall.ECONNREFUSED) {
				err = an.Err
			}
			if p, in := names[an.Peer.Addr]; in && slices.ContainsFunc(got, func(other Answer) bool { return other.Err == nil && other.ID == p.ID }) {
				continue
			} else if in {
				an.Peer = p
			} else if errors.Is(an.Err, syscall.ECONNREFUSED) || mentioned[an.Peer.Addr] && i < 0 {
				continue // it has gone, and is in no view
			}
		}
		if i >= 0 {
			an.Peer.ID = cmp.Or(an.Peer.ID, workers[i].ID)
			workers = slices.Delete(workers, i, i+1)
		}
		all = append(all, an)
	}
	if !slices.ContainsFunc(all, func(an Answer) bool { return an.Err == nil }) && !lives {
		return nil, cmp.Or(err, errNobodyYet)
	}
	for _, w := range workers {
		all = append(all, Answer{Peer: elastic.StatusPeer{ID: w.ID, Addr: w.Addr}, Err: w.absence(time.Now())})
	}
	slices.SortStableFunc(all, func(x, y Answer) int {
		i, in := rank[x.Peer.ID]
		j, too := rank[y.Peer.ID]
		switch {
		case in && too:
			return cmp.Compare(i, j)
		case in:
			return -1
		case too:
			return 1
		}
		return cmp.Compare(x.Peer.ID, y.Peer.ID)
	})
	if there := Living(all); len(there) > 0 {
		a.Addr = there[0].Addr
		a.Know(addrsOf(all))
	}
	return all, nil
}

// NewestView returns the peers of the view with the highest epoch; of several, the largest.
func NewestView(got []Answer) []elastic.StatusPeer {
	var newest elastic.Status
	for _, an := range got {
		if an.Err == nil && cmp.Or(cmp.Compare(an.Epoch, newest.Epoch), len(an.Peers)-len(newest.Peers)) > 0 {
			newest = an.Status
		}
	}
	return newest.Peers
}

// Living returns the peers that have answered.
func Living(all []Answer) (peers []elastic.StatusPeer) {
	for _, an := range all {
		if an.Err == nil {
			peers = append(peers, an.Peer)
		}
	}
	return peers
}

func addrsOf(all []Answer) (addrs []string) {
	for _, an := range all {
		if an.Peer.Addr != "" {
			addrs = append(addrs, an.Peer.Addr)
		}
	}
	return addrs
}

// IDs returns the IDs of peers.
func IDs(peers []elastic.StatusPeer) (ids []string) {
	for _, p := range peers {
		ids = append(ids, p.ID)
	}
	return ids
}

// Workers returns the workers in the lists of this run's launchers on this host.
func (a *Client) Workers() (all []Worker) {
	for _, c := range a.recs.lists() {
		if !a.isOf(c.Secret) {
			continue
		}
		for _, w := range c.Workers { // several launchers and an agent may list the same worker
			isSame := func(other Worker) bool { return other.ID == w.ID || (w.PID != 0 && other.Process == w.Process) }
			if !slices.ContainsFunc(all, isSame) {
				all = append(all, w)
			}
		}
	}
	return all
}

// isOf reports whether the answer came from worker w, which may have restarted under another ID.
func (an Answer) isOf(w Worker) bool {
	host, _ := os.Hostname()
	return an.Peer.ID == w.ID || an.Peer.Addr == w.Addr || an.Err == nil && w.PID == an.PID && w.Host == "" && an.Host == host
}

// Missing is the error for a worker that is running but cannot be asked.
type Missing struct{ Text string }

func (e Missing) Error() string { return e.Text }

func (w Worker) absence(now time.Time) error {
	ago := console.Round(now.Sub(w.Began))
	switch {
	case w.Addr != "":
		return Missing{Text: fmt.Sprintf("is running but does not answer, %v", ago)}
	case w.Host == "" && w.PID == 0:
		return Missing{Text: fmt.Sprintf("starting %v", ago)}
	}
	return Missing{Text: fmt.Sprintf("joining %v", ago)}
}

// Together joins the errors of answers into one, with one line for all peers that have the same error.
func Together(answers []Answer) error {
	var texts []string
	who := map[string][]string{}
	for _, an := range answers {
		if an.Err != nil {
			text := an.Why()
			if who[text] == nil {
				texts = append(texts, text)
			}
			who[text] = append(who[text], an.Peer.ID)
		}
	}
	var all []error
	for _, text := range texts {
		all = append(all, fmt.Errorf("%s: %s", console.Few(who[text]), text))
	}
	return errors.Join(all...)
}

// ShortName is the ID of a peer without its random suffix.
func ShortName(id string) string {
	if i := strings.LastIndexByte(id, '-'); i > 0 {
		return id[:i]
	}
	return id
}
