package elastic

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/ringrun/ringrun/allreduce"
	"github.com/ringrun/ringrun/membership"
)

// A peer is confidential with Samples.Private, and with a named set unless it has SecureOff. This file closes the ways,
// besides the sums, by which other sites could learn of its data. A site is the owner of the run, or one guest.

// leastSecure is the least number of sets in a secure sum. Of two sites, each could subtract its own term from the sum.
const leastSecure = 3

// ExpectSet is for adapters that know before Run that their program will name a set. The peer is then confidential from the start.
func ExpectSet(c *Config) { c.expectsSet = true }

func (c *Config) isConfidential() bool {
	return c.Secure > 0 || (c.expectsSet && c.Secure != SecureOff)
}

// declareSet is called with all Samples that the program passes.
func (m *member) declareSet(s Samples) {
	if s.Set != "" && m.cfg.Secure != SecureOff {
		m.monitor.confidential.Store(true)
	}
}

// CheckSecure is for launchers, which call it before they start workers: it returns an error if another option
// conflicts with Secure. Run makes the same check.
func (c Config) CheckSecure() error {
	c = c.withDefaults()
	switch conflict := c.conflictWithMasks(); {
	case c.Secure <= 0:
	case c.Secure < leastSecure:
		return fmt.Errorf("-secure %d: must be at least %d, since with two sites each can subtract its own gradient from the sum and see the other's", c.Secure, leastSecure)
	case conflict != "":
		return errors.New("-secure " + conflict)
	}
	return nil
}

// conflictWithMasks describes an option that would reveal the gradient of one peer, or returns "". The defaults of these
// options yield to a secure sum by themselves.
func (c *Config) conflictWithMasks() string {
	conflict := func(option, value, why string) string {
		return fmt.Sprintf("does not work with -%s %s, as that %s: leave that option out", option, value, why)
	}

	switch {
	case c.Codec != allreduce.Raw.Name():
		return conflict("codec", c.Codec, "cannot add or compress masked numbers")
	case c.boundsOwners():
		return conflict("robust", c.Robust, "compares the contributions of single peers")
	case c.Sparse == "always":
		return conflict("sparse", c.Sparse, "sends the rows of each peer")
	case c.hostModel == "always":
		return conflict("host-model", c.hostModel, "lets peers read each other's gradients")
	}
	return ""
}

// sumInputs sums vectors that come from the samples of the step in progress, and notes that these are spent.
func (m *member) sumInputs(ctx context.Context, gen *generation, vectors ...allreduce.Vector) error {
	m.spentStep = m.sampler.Steps + 1
	if m.sampler.Next.Dropped {
		for _, x := range vectors {
			clear(x.Bytes())
		}
	}
	return gen.masks.Sum(ctx, gen.comm, vectors...)
}

// maskedComm returns a communicator that masks its sums, and refuses all other collectives.
func (m *member) maskedComm(gen *generation) *allreduce.Comm {
	return gen.comm.Delegate(func(ctx context.Context, vectors []allreduce.Vector) error {
		return m.sumInputs(ctx, gen, vectors...)
	})
}

// publicRequests are those that a confidential peer answers to other sites. They steer the run, or return names, counts
// and times.
var publicRequests = []string{
	"GET /status", "GET /glance", "GET /last", "GET /trace", "GET /clock", "GET /common", "GET /preview", "GET " + progressRoute,
	"POST /blackbox", "POST /drain", "POST /forget", "POST /end", "POST /over", "POST /expect",
}

// ServeHTTP answers a request to the control port.
func (in *inspector) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if in.withholds(r) && !slices.Contains(publicRequests, r.Method+" "+r.URL.Path) {
		http.Error(w, "this peer keeps its data confidential, and accepts this request only from its own site", http.StatusForbidden)
		return
	}
	in.mux.ServeHTTP(w, r)
}

// withholds reports whether a request must not get what the program has logged or observed.
func (in *inspector) withholds(r *http.Request) bool {
	if !in.monitor.confidential.Load() {
		return false
	}
	return r.TLS == nil || membership.GuestOf(r.TLS.PeerCertificates[0].Subject.CommonName) != in.monitor.guest
}

// ownSite returns a view with only the peers of one rank's site, and the rank in that.
func ownSite(v membership.View, rank int) (membership.View, int) {
	id := v.Peers[rank].ID
	isOther := func(p membership.Peer) bool { return membership.GuestOf(p.ID) != membership.GuestOf(id) }
	site := membership.View{Peers: slices.DeleteFunc(slices.Clone(v.Peers), isOther)}
	return site, site.Rank(id)
}
