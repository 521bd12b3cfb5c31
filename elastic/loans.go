package elastic

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/ringrun/ringrun/elastic/internal/transfer"
	"go.uber.org/zap"
)

// loans is the feature (see features.go) by which a newcomer maps the state that a peer of its host keeps in shared
// memory. Only a short reference to that memory travels, the loan. A newcomer that gets none, or cannot use it, receives
// a copy as usual.
type loans struct {
	noHooks
	m *member
}

// A lender is a State that may be able to do that.
type lender interface {
	// Loan returns a State that saves and loads a loan, or nil if this program never lends. Its methods return
	// errors.ErrUnsupported, and change nothing, if they cannot lend or borrow now.
	Loan() State
}

func (l *loans) attach(m *member) feature {
	l.m = m
	return l
}

// byReference returns this peer's replica with the loan as its State, or nil.
func (l *loans) byReference() *replica {
	state, ok := l.m.replica.state.(lender)
	if !ok || state.Loan() == nil {
		return nil
	}

	r := l.m.replica
	r.state = state.Loan()
	return &r
}

func (l *loans) fillStatus(_ *generation, s *status) { s.Lends = l.byReference() != nil }

// beforeTransfer takes the newcomers that have borrowed the state out of the transfer.
func (l *loans) beforeTransfer(ctx context.Context, gen *generation, all []status, p *transfer.Plan) error {
	if all[p.Source].Steps == 0 || slices.ContainsFunc(all, func(s status) bool { return !s.Lends }) {
		return nil
	}
	lenders := lendersOf(all, p.Needs, l.m.session.Hosts(gen.view))

	var offer bytes.Buffer
	if slices.Contains(lenders, gen.rank) {
		if err := l.byReference().save(&offer); errors.Is(err, errors.ErrUnsupported) {
			offer.Reset()
		} else if err != nil {
			return err
		}
	}
	offers, err := gen.comm.Gather(ctx, offer.Bytes())
	if err != nil {
		return err
	}

	var receipt []byte
	if from := lenders[gen.rank]; from >= 0 && len(offers[from]) > 0 {
		if err := l.byReference().load(bytes.NewReader(offers[from])); err == nil {
			receipt = []byte{1}
			gen.logger.Info("mapped the state of this host", zap.String("from", all[from].ID))
		} else if !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	receipts, err := gen.comm.Gather(ctx, receipt)
	if err != nil {
		return err
	}

	for rank, each := range receipts {
		p.Needs[rank] = p.Needs[rank] && len(each) == 0
	}
	return nil
}

// lendersOf returns the rank that each peer may borrow from, or -1: for a newcomer, the first peer of its host that has
// the state. A peer that has trained before has tensors of its own, to which its program may refer.
func lendersOf(all []status, needs []bool, hosts []string) []int {
	first := map[string]int{}
	for rank, host := range slices.Backward(hosts) {
		if host != "" && !needs[rank] && all[rank].WasShared {
			first[host] = rank
		}
	}

	lenders := make([]int, len(all))
	for rank, s := range all {
		from, ok := first[hosts[rank]]
		if !ok || !needs[rank] || s.Steps > 0 {
			from = -1
		}
		lenders[rank] = from
	}
	return lenders
}
